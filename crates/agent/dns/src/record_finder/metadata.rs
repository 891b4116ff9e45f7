//! Converts the metadata of nodes to TXT records.

use tribune_config::RuntimeConfig;
use tribune_state::TextMap;
use tribune_state::catalog::NodeRow;

use crate::wire::{Data, Name, Record};

/// If a metadata key starts with this prefix, its TXT record contains only the value.
const META_BARE_PREFIX: &str = "rfc1035-";

/// Returns a node's TXT records for the additional section, unless the configuration disables them.
pub fn additional(config: &RuntimeConfig, owner: &Name, node: &NodeRow, ttl_s: u32) -> Vec<Record> {
    if !config.dns.node_meta_txt {
        return Vec::new();
    }
    records(owner, node, ttl_s)
}

/// Returns one TXT record for each metadata pair of a node.
pub fn records(owner: &Name, node: &NodeRow, ttl_s: u32) -> Vec<Record> {
    let pairs = node.meta.iter().flat_map(TextMap::iter);
    let texts = pairs.map(|(key, value)| Data::Txt(meta_text(key, value)));
    texts.map(|text| Record::new(owner, ttl_s, text)).collect()
}

/// Formats a pair as in RFC 1464, where a grave accent escapes characters that would end the key.
fn meta_text(key: &str, value: &str) -> String {
    if key.to_lowercase().starts_with(META_BARE_PREFIX) {
        return value.to_owned();
    }
    let mut text = String::with_capacity(key.len() + value.len() + 1);
    for letter in key.chars() {
        if matches!(letter, '`' | '=' | ' ' | '\t') {
            text.push('`');
        }
        text.push(letter);
    }
    text.push('=');
    text.push_str(value);
    text
}
