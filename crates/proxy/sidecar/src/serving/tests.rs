//! What a new plan does to the connections and the requests that are open.

use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Waker};

use hyper::{Request, StatusCode, Version};
use serde_json::json;
use tokio_rustls::{TlsAcceptor, TlsConnector};
use tribune_balancer::proxy::router::{Addresses, Decision, Exchange, Handler as _};
use tribune_client::tls::Credentials;
use tribune_mesh_model::Protocol;
use tribune_mesh_model::identity::ServiceIdentity;
use tribune_mesh_model::plan::{self, Plan, Role, Route, Rule, Source, SourceKind, Split, Target};
use tribune_mesh_model::stream::UnreadableInstances;
use tribune_outcomes::{Cause, Failure, TokenUse};
use tribune_sorted::SortedMap;

use crate::backends::{Backends, UNREADABLE_TEXT};
use crate::probe::responder::Responder;
use crate::serving::listener::{Listener, VirtualHosts};
use crate::serving::session::{Connection, Peer};
use crate::tls::test_ca::TestCa;
use crate::tls::{Identity, is_missing_certificate};
use crate::traffic::monitor::Monitor;

fn outside_plan() -> Plan {
    let source = Source {
        kind: SourceKind::Catalog,
        name: "db".into(),
        ..Source::default()
    };
    Plan {
        targets: vec![Target {
            source,
            ..Target::default()
        }],
        ..Plan::default()
    }
}

/// The virtual hosts of a gateway for db, one for each of these server names.
fn virtual_hosts(server_names: &[&str], rule: &Rule) -> Arc<VirtualHosts> {
    virtual_hosts_with(Role::Inbound, Backends::default(), server_names, rule)
}

fn virtual_hosts_with(
    role: Role,
    mut backends: Backends,
    server_names: &[&str],
    rule: &Rule,
) -> Arc<VirtualHosts> {
    let site = |server_name: &&str| {
        let splits = vec![Split {
            weight: 1,
            targets: vec![0],
            ..Split::default()
        }];
        plan::Site {
            service: "db".to_owned(),
            server_name: (*server_name).to_owned(),
            protocol: Protocol::Grpc,
            intentions: vec![rule.clone()],
            routes: vec![Route {
                splits,
                ..Route::default()
            }],
            ..plan::Site::default()
        }
    };
    let sites = server_names.iter().map(site).collect();
    let planned = plan::Listener {
        role,
        sites,
        ..plan::Listener::default()
    };
    let plan = outside_plan();
    let backends = backends.replace(&plan, None, &Monitor::new("gateway"));
    Arc::new(VirtualHosts::new(
        &planned,
        &plan.http,
        &SortedMap::new(),
        None,
        &backends,
        None,
    ))
}

fn allow_all() -> Rule {
    Rule::for_all("web => db", true)
}

fn allow_all_but(prefix: &str) -> Rule {
    let deny = json!([{ "Action": "deny", "HTTP": { "PathPrefix": prefix } }]);
    Rule {
        permissions: serde_json::from_value(deny).unwrap(),
        ..allow_all()
    }
}

/// A connection from web to the subset v1 of db, which an intention without permissions allows.
struct OpenConnection {
    listener: Arc<Listener>,
    connection: Rc<Connection>,
}

impl OpenConnection {
    fn new() -> OpenConnection {
        OpenConnection::to(virtual_hosts(&["db.", "v1.db."], &allow_all()))
    }

    fn to(virtual_hosts: Arc<VirtualHosts>) -> OpenConnection {
        let listener = Listener::new(virtual_hosts.clone(), Monitor::new("gateway").into());
        let address = "127.0.0.1:1".parse().unwrap();
        let peer = Peer {
            addresses: Addresses {
                client: address,
                local: address,
            },
            identity: Some(ServiceIdentity {
                service: "web".into(),
                ..Default::default()
            }),
        };
        let virtual_host = virtual_hosts.find("v1.db.").unwrap();
        let connection = Rc::new(Connection::new(
            &listener,
            virtual_hosts.role,
            virtual_host,
            peer,
        ));
        OpenConnection {
            listener,
            connection,
        }
    }

    fn begin(&self, version: Version, path: &str) -> Result<Rc<dyn Exchange>, StatusCode> {
        let (mut head, ()) = Request::post(path)
            .version(version)
            .body(())
            .unwrap()
            .into_parts();
        let decision = self
            .connection
            .clone()
            .route(Some(&mut head), [127, 0, 0, 1].into());
        match decision {
            Ok(Decision::Forward(forward)) => Ok(forward.exchange.unwrap()),
            Ok(Decision::Respond(reply)) => Err(reply.status()),
            Err(refusal) => Err(refusal.status),
        }
    }

    fn is_closed_by(&self, virtual_hosts: Arc<VirtualHosts>) -> bool {
        self.listener.virtual_hosts.send_replace(virtual_hosts);
        self.connection
            .clone()
            .revoked()
            .as_mut()
            .poll(&mut Context::from_waker(Waker::noop()))
            .is_ready()
    }
}

fn is_revoked(exchange: &Rc<dyn Exchange>) -> bool {
    exchange
        .poll_revoked(&mut Context::from_waker(Waker::noop()))
        .is_ready()
}

#[test]
fn new_permissions_end_only_the_streams_that_they_deny() {
    let open = OpenConnection::new();
    let paths = [
        "/prices",
        "/secrets",
        "/prices/../secrets",
        "/secrets/../prices",
    ];
    let streams = paths.map(|path| open.begin(Version::HTTP_2, path).unwrap());

    assert!(!open.is_closed_by(virtual_hosts(&["v1.db."], &allow_all_but("/admin"))));
    assert_eq!(streams.each_ref().map(is_revoked), [false; 4]);
    assert!(!open.is_closed_by(virtual_hosts(&["v1.db."], &allow_all_but("/secrets"))));
    assert_eq!(
        streams.each_ref().map(is_revoked),
        [false, true, true, false]
    );
    assert!(open.is_closed_by(virtual_hosts(
        &["v1.db."],
        &Rule::for_all("web => db", false)
    )));
}

#[test]
fn new_permissions_close_an_http1_connection_only_if_they_deny_its_request() {
    let open = OpenConnection::new();
    let _request = open.begin(Version::HTTP_11, "/events").unwrap();
    assert!(!open.is_closed_by(virtual_hosts(&["v1.db."], &allow_all_but("/admin"))));
    assert!(open.is_closed_by(virtual_hosts(&["v1.db."], &allow_all_but("/events"))));
}

#[test]
fn the_streams_to_a_removed_subset_finish_under_the_intentions_of_its_service() {
    let open = OpenConnection::new();
    let stream = open.begin(Version::HTTP_2, "/prices").unwrap();

    assert!(!open.is_closed_by(virtual_hosts(&["db."], &allow_all())));
    assert!(!is_revoked(&stream));
    let refusal = open.begin(Version::HTTP_2, "/prices").err();
    assert_eq!(refusal, Some(StatusCode::SERVICE_UNAVAILABLE));

    assert!(!open.is_closed_by(virtual_hosts(&["db."], &allow_all_but("/prices"))));
    assert!(is_revoked(&stream));
    assert!(open.is_closed_by(virtual_hosts(&[], &allow_all())));
}

/// The virtual host `v1.db.`, whose instances the agent cannot read because of `cause`.
fn unreadable_hosts(role: Role, cause: Cause) -> Arc<VirtualHosts> {
    let mut backends = Backends::default();
    backends.note_unreadable(UnreadableInstances {
        source: outside_plan().targets.remove(0).source,
        failure: Failure::new(cause, &"AccessorID 1234 lacks a permission in dc2"),
    });
    virtual_hosts_with(role, backends, &["v1.db."], &allow_all())
}

#[test]
fn no_client_reads_the_error_of_a_lookup_and_only_a_local_one_learns_of_the_token() {
    let text = |role, cause| {
        let open = OpenConnection::to(unreadable_hosts(role, cause));
        let (mut head, ()) = Request::new(()).into_parts();
        let decision = open
            .connection
            .route(Some(&mut head), [127, 0, 0, 1].into());
        let refusal = decision.err().unwrap();
        assert_eq!(refusal.status, StatusCode::SERVICE_UNAVAILABLE);
        refusal.text().to_owned()
    };
    let denied = Cause::PermissionDenied {
        token: TokenUse::Proxy,
    };
    for role in [Role::Ingress, Role::TlsIngress, Role::Inbound] {
        assert_eq!(text(role, denied.clone()), UNREADABLE_TEXT);
    }
    assert_eq!(text(Role::Upstream, Cause::Unknown), UNREADABLE_TEXT);
    let local = text(Role::Upstream, denied);
    assert!(
        local.contains("token") && !local.contains("1234"),
        "{local}"
    );
}

fn responder() -> Rc<Responder> {
    let virtual_hosts = unreadable_hosts(Role::Inbound, Cause::Unknown);
    let virtual_host = virtual_hosts.find("v1.db.").unwrap().clone();
    Rc::new(Responder::new(virtual_host, "web".to_owned()))
}

#[tokio::test]
async fn a_probe_connection_gets_one_answer_without_the_error_of_a_lookup() {
    let responder = responder();
    let steps = responder.run_once().await.unwrap();
    assert_eq!(steps.last().unwrap().detail, UNREADABLE_TEXT);
    assert!(responder.run_once().await.is_err());
}

#[tokio::test(start_paused = true)]
async fn a_probe_connection_is_closed_even_if_it_sends_nothing() {
    let closing = responder().revoked();
    let time_max = std::time::Duration::from_secs(10);
    assert!(tokio::time::timeout(time_max, closing).await.is_ok());
}

#[test]
fn a_gateway_keeps_its_pools_when_it_gets_the_certificate_of_another_service() {
    let ca = TestCa::new();
    let plan = outside_plan();
    let monitor = Monitor::new("gateway");
    let mut backends = Backends::default();
    let [before, after] = ["db", "bank"].map(|service| {
        let first_identity = Identity::renew(None, &ca.sign(service, 1)).unwrap();
        backends
            .replace(&plan, first_identity.as_ref(), &monitor)
            .remove(0)
            .unwrap()
    });
    assert!(Arc::ptr_eq(&before, &after));
}

#[tokio::test]
async fn a_caller_without_a_certificate_is_recognized_by_the_type_of_the_error() {
    let certificate = TestCa::new().sign("db", 1);
    let identity = Identity::renew(None, &certificate).unwrap().unwrap();
    let server = Arc::new(identity.server(true, false).unwrap());
    let client = Arc::new(Credentials::default().client_config(false).0);
    let (near, far) = tokio::io::duplex(1 << 16);
    let (_connected, accepted) = tokio::join!(
        TlsConnector::from(client).connect("db".try_into().unwrap(), near),
        TlsAcceptor::from(server).accept(far)
    );
    assert!(is_missing_certificate(&accepted.unwrap_err()));
    let same_text = std::io::Error::other("peer sent no certificates");
    assert!(!is_missing_certificate(&same_text));
}
