//! Entries in all spellings, and the bytes that are stored for them.

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use serde_json::{Value, json};
use tribune_mesh_model::codec::Shape;
use tribune_mesh_model::entry::{Entry, archived, shown};

/// Sets every field of a shape: to `text` as a string, and to 1 or zero otherwise.
fn filled(shape: &Shape, text: &str) -> Value {
    match shape {
        Shape::String | Shape::Opaque => text.into(),
        Shape::Keyword(words) => (if text.is_empty() { "" } else { words[0] }).into(),
        Shape::Bool | Shape::Number | Shape::Duration => text.len().min(1).into(),
        Shape::List(item) => json!([filled(item, text)]),
        Shape::Map(item) => json!({ "key": filled(item, text) }),
        Shape::Object(fields) => fields
            .iter()
            .map(|(key, shape)| (key.name, filled(shape, text)))
            .collect(),
    }
}

/// Each kind without a field, with all as zero, and with all set.
fn samples() -> Vec<Value> {
    let mut samples = Vec::new();
    for kind in Entry::KINDS {
        let shape = Entry::empty(kind).unwrap().as_field().shape();
        for mut sent in [json!({}), filled(&shape, ""), filled(&shape, "default")] {
            sent["Kind"] = (*kind).into();
            samples.push(sent);
        }
    }
    samples
}

/// A server compares bytes to see whether a write changes anything, and so does a copy in another
/// datacenter. The file is the output of version 0.4.
#[test]
fn the_stored_bytes_stay_the_same() {
    let mut expected = include_str!("../../testdata/stored.txt").lines();
    for sent in samples() {
        let row = Entry::decode(&sent).unwrap().to_row();
        let line = format!("{} {:?}", row.json.expose(), row.links);
        assert_eq!(Some(&*line), expected.next());
    }
}

#[test]
fn all_spellings_give_the_same_entry() {
    let plain = json!({
        "Kind": "service-resolver", "Name": "db", "ConnectTimeout": "1s",
        "Subsets": { "a": { "OnlyPassing": true }, "b": {} },
        "LoadBalancer": { "RingHashConfig": { "MinimumRingSize": 8 } },
    });
    let of_hcl = json!({
        "kind": "service-resolver", "NAME": "db", "connect_timeout": 1_000_000_000.0,
        "subsets": [{ "b": [{}] }, { "a": [{ "only_passing": "true" }] }],
        "load_balancer": [{ "ring_hash_config": [{ "minimum_ring_size": "8" }] }],
        "Namespace": "default", "ModifyIndex": 7,
    });
    assert_eq!(Entry::decode(&of_hcl), Ok(Entry::decode(&plain).unwrap()));
}

#[test]
fn all_mistakes_are_named_with_their_paths() {
    let routes = json!([{}, { "Destination": { "NumRetries": -1, "IdleTimeout": "soon" } }]);
    let sent = json!({ "Kind": "service-router", "Routes": routes });
    let expected = "decoding failed due to the following error(s):\n\n\
                    'Routes[1].Destination.IdleTimeout' time: invalid duration\n\
                    'Routes[1].Destination.NumRetries' expected type 'uint'";
    assert_eq!(Entry::decode(&sent).unwrap_err().to_string(), expected);
}

fn any_json() -> impl Strategy<Value = Value> {
    let keys = "Sources Routes Splits Subsets Failover Redirect Listeners Services Match HTTP \
                Name service Action Weight Port connect_timeout Meta";
    let scalars = json!([null, "", "*", "allow", "5s", -1, 100, 0.5]);
    select(scalars.as_array().unwrap().clone()).prop_recursive(4, 12, 2, move |inner| {
        let object = vec(
            (select(keys.split(' ').collect::<Vec<_>>()), inner.clone()),
            0..3,
        );
        prop_oneof![
            object.prop_map(Value::from_iter),
            vec(inner, 0..3).prop_map(Value::from)
        ]
    })
}

proptest! {
    #[test]
    fn an_entry_is_refused_or_reads_back_the_same(sent in any_json()) {
        for kind in Entry::KINDS {
            let Ok((entry, _)) = Entry::decode_as(kind, &sent) else { continue };
            let row = entry.to_row();
            for returned in [shown(&row), archived(&row).unwrap()] {
                prop_assert_eq!(&Entry::decode(&json!(returned)).unwrap().to_row(), &row);
            }
        }
    }
}
