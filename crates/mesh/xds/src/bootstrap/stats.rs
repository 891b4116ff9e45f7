//! The labels of Envoy's metrics, which it takes from the names of clusters and listeners.
//!
//! Source: Consul 2.1 documentation, "Envoy proxy metrics", for the names of the labels.

use serde_json::{Value, json};
use tribune_mesh::Fields;

/// `<LABEL:` opens the group with the value of a label, and `>` closes it.
const CLUSTER: &str = concat!(
    r"^cluster\.(<full_target:(?:<custom_hash:[^.]+>~)?<target:(?:<service_subset:[^.~]+>\.)?",
    r"<service:[^.~]+>\.<namespace:default>\.<datacenter:[^.]+>>",
    r"\.<routing_type:internal|query>\.<trust_domain:[^.]+>>\.consul\.)",
);
const UPSTREAM: &str = concat!(
    r"^(?:tcp|http)\.upstream\.",
    r"(<service:[^.]+>\.<namespace:default>\.<partition:default>\.<datacenter:[^.]+>\.)",
);

/// The field `stats_config` of a proxy that stands for the service `name`.
pub(super) fn config(name: &str, proxy: &Value, has_deprecated_tags: bool) -> Value {
    let own = proxy.texts("Proxy.Config.envoy_stats_tags").into_iter();
    let fixed = own.map(|tag| tag.split_once('=').unwrap_or((tag, "1"))).chain([
        ("local_cluster", name),
        ("consul.source.service", name),
        ("consul.source.namespace", "default"),
        ("consul.source.partition", "default"),
        ("consul.source.datacenter", proxy.text("Datacenter")),
    ]);
    let mut all = Vec::from_iter(
        fixed.map(|(label, value)| json!({ "tag_name": label, "fixed_value": value })),
    );
    all.extend(
        extracted("consul.destination", CLUSTER).chain(extracted("consul.upstream", UPSTREAM)),
    );
    all.extend(extracted("consul", CLUSTER).filter(|_| has_deprecated_tags));
    // Envoy refuses a label that is empty or comes twice. The user's comes first, and wins.
    let mut labels = std::collections::BTreeSet::new();
    all.retain(|tag| {
        tag.pairs("").iter().all(|(_, it)| it.has(""))
            && labels.insert(tag.text("tag_name").to_owned())
    });
    json!({ "stats_tags": all, "use_all_default_tags": true })
}

/// Envoy removes the first group from a metric's name, and takes the second as the value.
fn extracted(prefix: &str, template: &str) -> impl Iterator<Item = Value> {
    let labels = || template.split('<').skip(1).filter_map(|it| Some(it.split_once(':')?.0));
    labels().map(move |wanted| {
        let regex = labels().fold(template.replace('>', ")"), |regex, label| {
            regex.replace(&format!("<{label}:"), if label == wanted { "(" } else { "(?:" })
        });
        json!({ "tag_name": format!("{prefix}.{wanted}"), "regex": regex })
    })
}

/// A URL may be `$NAME`, or contain `${HOST_IP}`.
pub(super) fn sink_url(url: &str, variable: &dyn Fn(&str) -> Option<String>) -> String {
    match url.strip_prefix('$') {
        // Errors quote the URL, and another variable may hold a secret.
        Some(name) => variable(name)
            .filter(|it| it.starts_with("udp://") || it.starts_with("unix://"))
            .unwrap_or(url.to_owned()),
        None => url.replace("${HOST_IP}", &variable("HOST_IP").unwrap_or_default()),
    }
}
