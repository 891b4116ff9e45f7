//! The services behind an ingress or terminating gateway.

use serde_json::Value;

use crate::fields::object;
use crate::{EntryRow, Fields, WILDCARD, entry, kind};

/// One service at one gateway.
#[derive(Debug)]
pub struct Link<'a> {
    pub service: &'a str,
    /// The service's settings in the entry, or the wildcard's settings.
    pub fields: &'a Value,
    /// The entry itself for a terminating gateway.
    pub listener: &'a Value,
}

/// A wildcard stands for the services in `wildcard`.
pub fn links<'a>(entry: &'a Value, wildcard: &'a [String]) -> Vec<Link<'a>> {
    let mut links = Vec::new();
    for listener in entry.list("Listeners").iter().chain([entry]) {
        let all = listener.list("Services");
        for fields in all {
            let others =
                wildcard.iter().filter(|name| all.iter().all(|it| it.text("Name") != *name));
            match fields.text("Name") {
                WILDCARD => links.extend(others.map(|service| Link { service, fields, listener })),
                service => links.push(Link { service, fields, listener }),
            }
        }
    }
    links
}

impl Link<'_> {
    /// As `catalog/gateway-services` returns it.
    pub fn shown(&self, gateway: &EntryRow) -> Value {
        let named = |name: &str| object(vec![("Name", name.into())]);
        let mut fields = vec![
            ("Gateway", named(&gateway.name)),
            ("Service", named(self.service)),
            ("GatewayKind", gateway.kind.as_str().into()),
        ];
        fields.extend(["Port", "Protocol"].map(|name| (name, self.listener.at(name).clone())));
        fields.extend(
            ["Hosts", "CAFile", "CertFile", "KeyFile", "SNI"]
                .map(|name| (name, self.fields.at(name).clone())),
        );
        fields.push(("FromWildcard", (self.fields.text("Name") == WILDCARD).into()));
        let rewrites =
            gateway.kind == kind::TERMINATING && !self.fields.has("DisableAutoHostRewrite");
        fields.push(("AutoHostRewrite", rewrites.into()));
        entry::with_indexes(object(fields), gateway)
    }
}

/// The names from an entry that the certificate of its ingress gateway has.
pub fn host_names(entry: &Value) -> Vec<String> {
    let hosts = links(entry, &[]).into_iter().flat_map(|link| link.fields.texts("Hosts"));
    let mut names = Vec::from_iter(
        hosts
            .filter_map(|host| host.split(':').next())
            .filter(|host| *host != WILDCARD)
            .map(str::to_lowercase)
            // Callers of the HTTPS API know an agent by this name.
            .filter(|host| host != "localhost"),
    );
    names.sort();
    names.dedup();
    names
}
