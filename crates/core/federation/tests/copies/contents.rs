//! How the list of conflicts shows the two versions of a row.

use serde_json::{Value, json};
use tribune_federation::differences;
use tribune_mesh_rules::write::{EntryWrite, plan};
use tribune_state::Secret;

use super::*;

/// Lets two datacenters write a version each, and makes west replicate east. Returns how west then
/// describes its own version and that of east.
fn shown<T>(write: impl Fn(&mut Datacenter, T), in_west: T, in_east: T) -> [String; 2] {
    let mut east = Datacenter::new("east", 1);
    let mut west = Datacenter::new("west", 2);
    write(&mut west, in_west);
    write(&mut east, in_east);
    let key_sources = &mut west.settings.key_sources;
    key_sources.insert("app/".into(), "east".to_owned());
    west.copy(&east);

    let mut rows = differences::list(&west.view, &Permissions::All, &|_| true).rows;
    rows.retain(|row| row.name == "api" || row.name == "app/key" || row.name == id(1));
    assert_eq!(rows.len(), 1, "{rows:?}");
    let row = rows.remove(0);
    [row.copy_content.unwrap(), row.source_content.unwrap()]
}

fn write_key(datacenter: &mut Datacenter, (value, flags): (&[u8], u64)) {
    let set = KvSet {
        key: "app/key".into(),
        value: value.to_vec().into(),
        flags,
    };
    datacenter.write_all(vec![Command::Kv(KvCommand::Set(set))]);
}

fn write_entry(datacenter: &mut Datacenter, entry: &Value) {
    let write = EntryWrite::Put {
        json: Secret::new(entry.to_string()),
        cas: None,
    };
    let command = plan(datacenter.view.entries(), &Permissions::All, "east", &write);
    datacenter.write_all(vec![Command::Entries(command.unwrap().unwrap().into())]);
}

fn write_token(datacenter: &mut Datacenter, details: TokenDetails) {
    datacenter.create(AclRow::new(&id(1), Details::Token(details)));
}

#[test]
fn summaries_that_differ_need_no_details() {
    assert_eq!(shown(write_key, (b"red", 0), (b"blue", 0)), ["red", "blue"]);
}

#[test]
fn keys_that_look_alike_show_what_differs() {
    assert_eq!(
        shown(write_key, (b"red", 7), (b"red", 0)),
        ["red [flags: 7]", "red [flags: 0]"]
    );
    assert_eq!(
        shown(write_key, (b"red ", 0), (b"red", 0)),
        [r#"red  [value: "red "]"#, r#"red [value: "red"]"#]
    );
    let [copy, source] = shown(write_key, (b"\xfe", 0), (b"\xff", 0));
    assert!(copy.ends_with(r#"[value: "\xfe"]"#), "{copy}");
    assert!(source.ends_with(r#"[value: "\xff"]"#), "{source}");
}

#[test]
fn a_long_value_is_shown_where_it_differs() {
    let padding = "é".repeat(5000);
    let red = format!("{padding}red{padding}");
    let blue = format!("{padding}blue{padding}");
    let [copy, source] = shown(write_key, (red.as_bytes(), 0), (blue.as_bytes(), 0));
    assert!(copy.contains("éredé") && source.contains("éblueé"));
    assert!(copy.chars().count() < 1100, "{copy}");
}

#[test]
fn intentions_with_different_permissions_show_them() {
    let write = |datacenter: &mut Datacenter, path: &str| {
        let defaults = json!({ "Kind": "proxy-defaults", "Name": "global",
            "Config": { "protocol": "http" } });
        write_entry(datacenter, &defaults);
        let permission = json!({ "Action": "allow", "HTTP": { "PathPrefix": path } });
        let intentions = json!({ "Kind": "service-intentions", "Name": "api",
            "Sources": [{ "Name": "web", "Permissions": [permission] }] });
        write_entry(datacenter, &intentions);
    };
    let [copy, source] = shown(write, "/public", "/admin");
    assert!(copy.starts_with("web => api (by request) ["), "{copy}");
    assert!(copy.contains("/public"), "{copy}");
    assert!(source.contains("/admin"), "{source}");
}

#[test]
fn tokens_show_the_datacenters_of_their_identities() {
    let valid_in = |datacenter: &str| TokenDetails {
        grants: vec![Grant::Service {
            name: "web".to_owned(),
            datacenters: vec![datacenter.to_owned()],
        }],
        ..token(1).token().unwrap().clone()
    };
    let [copy, source] = shown(write_token, valid_in("west"), valid_in("east"));
    assert!(copy.contains(r#"web in ["west"]"#), "{copy}");
    assert!(source.contains(r#"web in ["east"]"#), "{source}");
}

#[test]
fn the_secret_of_a_token_is_not_shown() {
    let with_secret_of = |number| token(number).token().unwrap().clone();
    let [copy, source] = shown(write_token, with_secret_of(2), with_secret_of(3));
    assert_ne!(copy, source);
    assert!(!copy.contains(&id(102)), "{copy}");
    assert!(!source.contains(&id(103)), "{source}");
}

#[test]
fn a_private_key_is_not_shown() {
    let write = |datacenter: &mut Datacenter, key: &str| {
        let pem = |label: &str, text: &str| {
            format!("-----BEGIN {label}-----\n{text}\n-----END {label}-----\n")
        };
        let entry = json!({ "Kind": "inline-certificate", "Name": "api",
            "Certificate": pem("CERTIFICATE", "AAAA"), "PrivateKey": pem("PRIVATE KEY", key) });
        write_entry(datacenter, &entry);
    };
    let [copy, source] = shown(write, "BBBB", "CCCC");
    assert!(!copy.contains("BBBB") && !source.contains("CCCC"));
    assert!(source.ends_with("such as a secret]"), "{source}");
}
