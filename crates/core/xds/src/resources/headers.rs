//! The changes that routers, splitters and gateways make to headers.

use tribune_mesh_model::entry::HeaderEdits;
use tribune_mesh_rules::request::template;

use crate::messages::{HeaderOption, message};

/// Changes to headers in Envoy's form. Envoy applies all removals first, and then all additions.
#[derive(Default)]
pub(super) struct HeaderChanges {
    pub removed: Vec<String>,
    pub added: Vec<HeaderOption>,
    /// The new value of the `Host` header, for which Envoy has a separate setting.
    pub host: String,
}

impl HeaderChanges {
    /// Combines several layers of edits, which apply in the given order.
    pub fn of<'a>(layers: impl Iterator<Item = &'a HeaderEdits>) -> HeaderChanges {
        let mut all = HeaderChanges::default();
        for edits in layers {
            let removed = edits
                .set
                .keys()
                .chain(&edits.remove)
                .map(|name| name.to_lowercase());
            for name in removed.filter(|name| is_plain(name)) {
                all.added.retain(|added| {
                    added
                        .header
                        .as_ref()
                        .is_some_and(|header| header.key != name)
                });
                all.removed.push(name);
            }
            for (name, value) in edits.set.iter().chain(&edits.add) {
                all.add(name.to_lowercase(), value);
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

/// Returns true if Envoy allows a route to change this header. It rejects the whole route table if
/// a route changes `host`, a pseudo-header or a header with an invalid name.
fn is_plain(name: &str) -> bool {
    !["", "host"].contains(&name)
        && name
            .bytes()
            .all(|byte| byte.is_ascii_graphic() && byte != b':')
}
