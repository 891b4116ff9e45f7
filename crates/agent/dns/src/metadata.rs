//! The metadata of nodes as text records.

use tribune_config::RuntimeConfig;
use tribune_state::TextMap;
use tribune_state::catalog::NodeRow;

use super::wire::{Data, Name, Record};

/// Text records have only the value of node metadata with this prefix.
const META_BARE_PREFIX: &str = "rfc1035-";

/// One record for each pair; none if the configuration turns them off.
pub fn records(config: &RuntimeConfig, owner: &Name, node: &NodeRow, ttl_s: u32) -> Vec<Record> {
    let pairs = node
        .meta
        .iter()
        .filter(|_| config.dns.node_meta_txt)
        .flat_map(TextMap::iter);
    let texts = pairs.map(|(key, value)| Data::Txt(meta_text(key, value)));
    texts.map(|text| Record::new(owner, ttl_s, text)).collect()
}

/// A pair in the format of RFC 1464: a grave accent escapes characters that would end the key.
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
