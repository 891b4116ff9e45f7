//! The configuration keys for the protocols of other service registries.

use super::row::{KeyType, Row, keys};

pub const REGISTRIES: &[Row] = keys! {
    "eureka.enabled" Bool "false" flag("eureka") used
        help("serve Eureka's clients, on port 8761")
        : "Serves the protocol of Netflix Eureka, so that its clients can \
           [use Tribune](../user/eureka.md) unchanged. Any server or client agent can do that.";
    "eureka.port" Int "8761" used : "The port for Eureka's clients.";
    "eureka.address" Text "" used guards
        : "The IP addresses on which the agent serves Eureka's clients, separated by spaces. The \
           default is `client_addr`.";
    "eureka.tls" Bool "false" used guards
        : "Serves Eureka's clients over TLS, with the settings in `tls.https`.";
    "nacos.enabled" Bool "false" flag("nacos") used
        help("serve Nacos' clients, on ports 8848 and 9848")
        : "Serves the protocols of Nacos, so that its clients can [use Tribune](../user/nacos.md) \
           unchanged. Any server or client agent can do that.";
    "nacos.port" Int "8848" used
        : "The HTTP port for Nacos' clients. The agent also opens this port plus 1000, where \
           clients expect gRPC.";
    "nacos.address" Text "" used guards
        : "The IP addresses on which the agent serves Nacos' clients, separated by spaces. The \
           default is `client_addr`.";
    "nacos.tls" Bool "false" used guards
        : "Serves both ports for Nacos' clients over TLS, with the settings in `tls.https`.";
};
