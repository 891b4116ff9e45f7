//! The changes that routers, splitters and gateways make to headers.

use serde_json::Value;
use tribune_mesh::Fields;
use tribune_mesh::request::template;

use crate::messages::{HeaderOption, message};

/// Envoy removes headers first, and then adds.
#[derive(Default)]
pub(super) struct HeaderChanges {
    pub removed: Vec<String>,
    pub added: Vec<HeaderOption>,
    /// Envoy has a setting of its own for this header.
    pub host: String,
}

impl HeaderChanges {
    /// The combined effect of a field of these objects, in their order.
    pub fn of(owners: &[Value], field: &str) -> HeaderChanges {
        let mut all = HeaderChanges::default();
        for changes in owners.iter().map(|owner| owner.at(field)) {
            let replaced = changes.pairs("Set").into_iter().map(|(name, _)| name);
            for name in replaced
                .chain(changes.texts("Remove"))
                .map(str::to_lowercase)
                .filter(|it| is_plain(it))
            {
                all.added.retain(|it| it.header.as_ref().is_some_and(|it| it.key != name));
                all.removed.push(name);
            }
            for (name, value) in changes.pairs("Set").into_iter().chain(changes.pairs("Add")) {
                all.add(name.to_lowercase(), value.text(""));
            }
        }
        all
    }

    fn add(&mut self, key: String, value: &str) {
        if value.contains(['\r', '\n', '\0']) {
            return;
        }
        if key == "host" {
            self.host = value.to_owned();
        } else if is_plain(&key) {
            let value = template::for_envoy(value);
            self.added.push(message!(HeaderOption {
                header: message!(Header { key, value }),
                keep_empty_value: true
            }));
        }
    }
}

/// Envoy rejects all routes if one changes any other header.
fn is_plain(name: &str) -> bool {
    !["", "host"].contains(&name) && name.bytes().all(|it| it.is_ascii_graphic() && it != b':')
}
