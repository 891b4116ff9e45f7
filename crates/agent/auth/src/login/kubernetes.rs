//! Verifies a service account token by asking Kubernetes which account it belongs to.
//!
//! Source: Kubernetes 1.31 documentation, "TokenReview"; Consul 2.1 documentation, "Kubernetes auth
//! method".

use serde_json::{Value, json};
use tribune_state::acl::Credential;

use super::Method;
use super::binding::{Claims, ServiceAccount};
use super::error::{EndpointError, LoginError};
use super::fetch::{Endpoint, text};

/// The JSON pointer to an annotation of a Kubernetes service account. If the annotation is set,
/// binding rules see its value instead of the account's name.
const SERVICE_NAME_POINTER: &str = "/metadata/annotations/consul.hashicorp.com~1service-name";

/// Asks Kubernetes to review `token`, and returns its service account for the binding rules.
pub(super) async fn verify(method: &Method, token: &Credential) -> Result<Claims, LoginError> {
    let config = &method.config;
    // `reviewer` is the token with which this server itself calls the Kubernetes API.
    let authorization = format!("Bearer {}", config.reviewer.expose().trim());
    let request = json!({
        "apiVersion": "authentication.k8s.io/v1", "kind": "TokenReview", "spec": { "token": token },
    });
    let body = Some(("application/json", request.to_string()));
    let review = api_endpoint(method, "/apis/authentication.k8s.io/v1/tokenreviews")?
        .json(Some(&authorization), body)
        .await?;
    if review.pointer("/status/authenticated") != Some(&Value::Bool(true)) {
        return Err(LoginError::RefusedByKubernetes);
    }

    let (namespace, name) = text(&review, "/status/user/username")
        .strip_prefix("system:serviceaccount:")
        .and_then(|user| user.split_once(':'))
        .filter(|(namespace, name)| is_plain_name(namespace) && is_plain_name(name))
        .ok_or(LoginError::NotAServiceAccount)?;
    let path = format!("/api/v1/namespaces/{namespace}/serviceaccounts/{name}");
    let no_body = None;
    let account = api_endpoint(method, &path)?
        .json(Some(&authorization), no_body)
        .await?;

    let annotated_name = text(&account, SERVICE_NAME_POINTER);
    let name = if annotated_name.is_empty() {
        name
    } else {
        annotated_name
    };
    Ok(Claims {
        serviceaccount: ServiceAccount {
            namespace: namespace.to_owned(),
            name: name.to_owned(),
            uid: text(&review, "/status/user/uid").to_owned(),
        },
        ..Claims::default()
    })
}

/// Returns the endpoint for a path on the method's Kubernetes API server.
fn api_endpoint(method: &Method, path: &str) -> Result<Endpoint, EndpointError> {
    let host = method.config.host.trim_end_matches('/');
    Endpoint::new(&format!("{host}{path}"), &method.config.host_ca)
}

/// Returns true if the name can be put into a URL path without escaping.
fn is_plain_name(name: &str) -> bool {
    name.bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || b"-.".contains(&byte))
}
