//! Compares the derive with serde's own, on types that have every form of field and variant.

use proptest::prelude::*;
use serde::Serialize;

macro_rules! sample_types {
    ($module:ident, $derive:path) => {
        mod $module {
            #[derive(Debug, PartialEq, serde::Serialize, $derive)]
            pub struct Row {
                pub name: String,
                pub r#type: Option<u16>,
                pub changes: Vec<Change>,
            }

            #[derive(Debug, PartialEq, serde::Serialize, $derive)]
            pub enum Change {
                Clear,
                Add(u8),
                Swap(u8, bool),
                Move { from: u8, to: u16 },
                Nested(Box<Row>),
            }
        }
    };
}

sample_types!(ours, crate::DeserializePositional);
sample_types!(of_serde, serde::Deserialize);

/// What a decoder makes of the bytes: the value as text and the unread rest, or nothing.
fn outcome<'a, T>(bytes: &'a [u8]) -> Option<(String, &'a [u8])>
where
    T: serde::Deserialize<'a> + std::fmt::Debug,
{
    let (value, rest) = postcard::take_from_bytes::<T>(bytes).ok()?;
    Some((format!("{value:?}"), rest))
}

fn encode(value: &impl Serialize) -> Vec<u8> {
    postcard::to_vec(value).unwrap()
}

fn row_with_every_variant() -> ours::Row {
    use ours::{Change, Row};

    let inner = Row {
        name: String::new(),
        r#type: None,
        changes: Vec::new(),
    };
    let changes = vec![
        Change::Clear,
        Change::Add(7),
        Change::Swap(1, true),
        Change::Move { from: 2, to: 300 },
        Change::Nested(Box::new(inner)),
    ];
    Row {
        name: "web".to_owned(),
        r#type: Some(4),
        changes,
    }
}

#[test]
fn every_variant_is_read_back() {
    let row = row_with_every_variant();
    assert_eq!(postcard::from_bytes::<ours::Row>(&encode(&row)), Ok(row));
}

#[test]
fn bytes_that_end_early_are_refused() {
    let bytes = encode(&row_with_every_variant());
    for length in 0..bytes.len() {
        assert_eq!(
            outcome::<ours::Row>(&bytes[..length]),
            None,
            "{length} bytes"
        );
    }
}

#[test]
fn a_variant_of_a_later_version_is_refused_with_the_error_of_serde() {
    let ours = postcard::from_bytes::<ours::Change>(&[5]).unwrap_err();
    assert_eq!(
        ours,
        postcard::from_bytes::<of_serde::Change>(&[5]).unwrap_err()
    );
}

proptest! {
    /// Small numbers are likely to be valid lengths and variants.
    #[test]
    fn any_bytes_have_the_same_outcome_as_with_serde(
        bytes in prop::collection::vec(0_u8..6, 0..24),
    ) {
        prop_assert_eq!(outcome::<ours::Row>(&bytes), outcome::<of_serde::Row>(&bytes));
        prop_assert_eq!(outcome::<ours::Change>(&bytes), outcome::<of_serde::Change>(&bytes));
    }
}
