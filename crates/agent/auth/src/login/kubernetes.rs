//! Asks Kubernetes whose service account token this is.
//!
//! Source: Kubernetes 1.31 documentation, "TokenReview"; Consul 2.1 documentation, "Kubernetes auth
//! method".

use serde_json::{Value, json};
use tribune_state::acl::Credential;

use super::Method;
use super::binding::{Claims, ServiceAccount};
use super::error::LoginError;
use super::fetch::{Endpoint, text};

/// An annotation of the account that replaces its name.
const SERVICE_NAME: &str = "/metadata/annotations/consul.hashicorp.com~1service-name";

pub(super) async fn verify(method: &Method, token: &Credential) -> Result<Claims, LoginError> {
    let config = &method.config;
    let at = |path: &str| {
        Endpoint::new(
            &format!("{}{path}", config.host.trim_end_matches('/')),
            &config.host_ca,
        )
    };
    let reviewer = format!("Bearer {}", config.reviewer.expose().trim());
    let question = json!({
        "apiVersion": "authentication.k8s.io/v1", "kind": "TokenReview", "spec": { "token": token },
    });
    let question = Some(("application/json", question.to_string()));
    let review = at("/apis/authentication.k8s.io/v1/tokenreviews")?
        .json(Some(&reviewer), question)
        .await?;
    if review.pointer("/status/authenticated") != Some(&Value::Bool(true)) {
        return Err(LoginError::RefusedByKubernetes);
    }
    let is_name = |name: &str| {
        name.bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-.".contains(&byte))
    };
    let user = text(&review, "/status/user/username").strip_prefix("system:serviceaccount:");
    let user = user
        .and_then(|user| user.split_once(':'))
        .filter(|(namespace, name)| is_name(namespace) && is_name(name));
    let (namespace, name) = user.ok_or(LoginError::NotAServiceAccount)?;
    let account = at(&format!(
        "/api/v1/namespaces/{namespace}/serviceaccounts/{name}"
    ))?
    .json(Some(&reviewer), None)
    .await?;
    let name = Some(text(&account, SERVICE_NAME))
        .filter(|name| !name.is_empty())
        .unwrap_or(name);
    let [namespace, name, uid] =
        [namespace, name, text(&review, "/status/user/uid")].map(str::to_owned);
    Ok(Claims {
        serviceaccount: ServiceAccount {
            namespace,
            name,
            uid,
        },
        ..Claims::default()
    })
}
