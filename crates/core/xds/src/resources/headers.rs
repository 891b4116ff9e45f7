//! Translates the edits that routers, splitters and gateways make to HTTP headers into Envoy's
//! form. Setting a header becomes a removal followed by an addition.

use tribune_mesh_model::entry::HeaderEdits;
use tribune_mesh_rules::http_matching::template;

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
    /// Merges several sets of header edits, such as those of a router and of a splitter, into one.
    /// The sets in `layers` apply in the given order, so a later set can override an earlier one.
    pub fn of<'a>(layers: impl Iterator<Item = &'a HeaderEdits>) -> HeaderChanges {
        let mut changes = HeaderChanges::default();
        for edits in layers {
            for name in edits.set.keys().chain(&edits.remove) {
                changes.remove(name.to_lowercase());
            }
            for (name, value) in edits.set.iter().chain(&edits.add) {
                changes.add(name.to_lowercase(), value);
            }
        }
        changes
    }

    /// Removes the header `name`, and cancels any earlier edit that adds it. Envoy applies all
    /// removals before all additions, so the header would otherwise be added back.
    fn remove(&mut self, name: String) {
        if !is_editable(&name) {
            return;
        }
        self.added.retain(|added| {
            added
                .header
                .as_ref()
                .is_some_and(|header| header.key != name)
        });
        self.removed.push(name);
    }

    fn add(&mut self, key: String, value: &str) {
        if value.contains(['\r', '\n', '\0']) {
            return;
        }
        if key == "host" {
            self.host = value.to_owned();
        } else if is_editable(&key) {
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
fn is_editable(name: &str) -> bool {
    !["", "host"].contains(&name)
        && name
            .bytes()
            .all(|byte| byte.is_ascii_graphic() && byte != b':')
}
