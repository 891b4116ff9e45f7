//! Limits the age of Envoy's connections, because Envoy checks a certificate only in the handshake.
//!
//! The limits follow from how long certificates last, and not from when one expires. Otherwise each
//! renewal would change the listeners, and Envoy would close their connections.

use std::time::Duration;

use tribune_mesh_model::plan::Role;

use crate::messages::{self, HttpManager, duration};

/// The certificate lifetime that is assumed while the agent has sent no certificate. It is the
/// default of the setting `LeafCertTTL`.
///
/// Envoy's connections may last only for a fraction of the certificate lifetime, so that they do
/// not outlive the certificate with which they were opened.
const DEFAULT_CERTIFICATE_LIFE: Duration = Duration::from_secs(72 * 3600);
/// A TCP connection or a request may last for a tenth of a certificate's lifetime. Certificates are
/// normally renewed before their last tenth begins, so a connection does not outlive the
/// certificate that it was opened with.
const STREAM_DIVISOR: u32 = 10;
/// An HTTP connection accepts new requests only for a twentieth of the lifetime of the proxy's
/// certificate. Envoy checks certificates only in the TLS handshake, so a connection that was
/// reused for too long could outlive its certificate.
const REUSE_DIVISOR: u32 = 2 * STREAM_DIVISOR;
/// Shorter certificate lifetimes are rounded up to this value. Connection timeouts are fractions of
/// the lifetime, and Envoy rejects timeouts that are close to zero.
const CERTIFICATE_LIFE_MIN: Duration = Duration::from_secs(1);

/// The maximum durations of a proxy's connections and requests.
///
/// Envoy checks a certificate only in the TLS handshake, so a connection could stay in use after
/// its certificate has expired. To prevent that, each duration is limited to a small fraction of
/// the lifetime of certificates. This works because certificates are renewed well before they
/// expire, so a new connection starts with a certificate that has enough time left.
#[derive(Clone, Copy)]
pub(super) struct Lifetimes {
    certificate_life: Duration,
}

impl Lifetimes {
    pub fn new(certificate_life: Option<Duration>) -> Lifetimes {
        let life = certificate_life.unwrap_or(DEFAULT_CERTIFICATE_LIFE);
        Lifetimes {
            certificate_life: life.max(CERTIFICATE_LIFE_MIN),
        }
    }

    /// Returns for how long an HTTP connection may be reused for new requests. The limit keeps a
    /// connection from outliving the certificate with which it was opened.
    pub fn for_new_requests(self) -> messages::Duration {
        duration((self.certificate_life / REUSE_DIVISOR).into()).unwrap_or_default()
    }

    /// Returns how long a proxied TCP connection, or one HTTP request, may last. Envoy checks
    /// certificates only in the TLS handshake, so without a limit either could go on after a
    /// certificate has expired.
    pub fn for_streams(self) -> messages::Duration {
        duration((self.certificate_life / STREAM_DIVISOR).into()).unwrap_or_default()
    }

    /// Sets the maximum duration of each request on an HTTP listener, and for an inbound listener
    /// also of each connection.
    pub fn limit(self, manager: &mut HttpManager, role: Role) {
        // The time limits keep a connection from outliving its TLS certificate. Exposed paths and
        // metrics are served without TLS, so they need no limits.
        if matches!(role, Role::ExposedPath | Role::ExposedCheck | Role::Metrics) {
            return;
        }
        let options = manager.common_http_protocol_options.get_or_insert_default();
        options.max_stream_duration = Some(self.for_streams());
        if role == Role::Inbound {
            options.max_connection_duration = Some(self.for_new_requests());
            // By default, Envoy closes an idle HTTP/1 connection that reaches its maximum duration.
            // A request that the client sends at that moment would fail. With this flag, Envoy
            // waits for the next request, and closes the connection after responding to it.
            manager.http1_safe_max_connection_duration = true;
        }
    }
}

#[cfg(test)]
mod tests {
    use prost::Message;
    use tribune_mesh_model::Protocol;
    use tribune_mesh_model::plan::{self, Plan, Route, Site, Source, SourceKind, Split, Target};
    use tribune_mesh_model::stream::Update;

    use super::*;
    use crate::messages::{Any, Cluster, DownstreamTls, Listener, TcpProxy, UpstreamHttp};
    use crate::{Inputs, ResourceType, Snapshot, of_proxy};

    /// The resources of a proxy with one listener, whose certificates last for twenty hours.
    fn snapshot(role: Role, protocol: Protocol) -> Snapshot {
        let splits = vec![Split {
            weight: 1,
            targets: vec![0],
            ..Split::default()
        }];
        let routes = vec![Route {
            splits,
            ..Route::default()
        }];
        let sites = vec![Site {
            protocol,
            routes,
            ..Site::default()
        }];
        let source = Source {
            kind: SourceKind::Mesh,
            ..Source::default()
        };
        let plan = Plan {
            listeners: vec![plan::Listener {
                role,
                sites,
                ..plan::Listener::default()
            }],
            targets: vec![Target {
                source,
                ..Target::default()
            }],
            identities: vec!["web".to_owned()],
            ..Plan::default()
        };
        let mut inputs = Inputs::new(false);
        inputs.set_certificate_life(Duration::from_secs(20 * 3600));
        inputs.take(
            Update::Revoked {
                trust_domain: "a.consul".to_owned(),
            },
            Duration::ZERO,
        );
        inputs.take(Update::Plan(plan.into()), Duration::ZERO);
        of_proxy(&inputs)
    }

    fn unpack<T: Message + Default>(packed: Option<&Any>) -> T {
        T::decode(packed.unwrap().value.clone()).unwrap()
    }

    fn first<T: Message + Default>(snapshot: &Snapshot, kind: ResourceType) -> T {
        unpack(
            snapshot
                .of(kind)
                .values()
                .next()
                .map(|resource| &resource.body),
        )
    }

    fn last_filter<T: Message + Default>(snapshot: &Snapshot) -> T {
        let listener: Listener = first(snapshot, ResourceType::Listeners);
        unpack(
            listener.filter_chains[0]
                .filters
                .last()
                .unwrap()
                .typed_config
                .as_ref(),
        )
    }

    fn hours(limit: Option<messages::Duration>) -> Option<i64> {
        limit.map(|limit| limit.seconds / 3600)
    }

    #[test]
    fn envoy_limits_connections_and_streams_by_the_life_of_a_certificate() {
        for role in [Role::Inbound, Role::Upstream, Role::Ingress] {
            let tcp: TcpProxy = last_filter(&snapshot(role, Protocol::Tcp));
            assert_eq!(hours(tcp.max_downstream_connection_duration), Some(2));
            let manager: HttpManager = last_filter(&snapshot(role, Protocol::Http));
            let options = manager.common_http_protocol_options.unwrap();
            assert_eq!(hours(options.max_stream_duration), Some(2));
            let expected = (role == Role::Inbound).then_some(1);
            assert_eq!(hours(options.max_connection_duration), expected);
        }
        let upstream = snapshot(Role::Upstream, Protocol::Http);
        let cluster: Cluster = first(&upstream, ResourceType::Clusters);
        let http: UpstreamHttp = unpack(cluster.typed_extension_protocol_options[0].value.as_ref());
        let options = http.common_http_protocol_options.unwrap();
        assert_eq!(hours(options.max_connection_duration), Some(1));
    }

    #[test]
    fn envoy_lets_no_caller_resume_a_session() {
        let inbound = snapshot(Role::Inbound, Protocol::Tcp);
        let listener: Listener = first(&inbound, ResourceType::Listeners);
        let socket = listener.filter_chains[0].transport_socket.as_ref().unwrap();
        let tls: DownstreamTls = unpack(socket.typed_config.as_ref());
        assert!(tls.disable_stateless_session_resumption);
        assert!(tls.disable_stateful_session_resumption);
    }
}
