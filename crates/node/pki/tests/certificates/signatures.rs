//! Which statements an agent believes that a server has signed.

use serde::Serialize;
use tribune_pki::built_in::new_root;
use tribune_pki::signatures::{Note, ServerKeys, Statement, sign};
use uuid::Uuid;

use super::HOUR;

/// Has the bytes of a note, but is another kind of statement.
#[derive(Serialize)]
struct OtherKind(Note);

impl Statement for OtherKind {
    const KIND: &[u8] = b"tribune test 1\0";
}

#[test]
fn a_note_counts_only_as_a_trusted_root_has_signed_it() {
    let [old, active, foreign] = [(); 3].map(|()| new_root(Uuid::nil(), HOUR).unwrap());
    let keys = ServerKeys::of([&old, &active].into_iter());
    let note = Note {
        certificate: [1; 32],
        until_ms: 1000,
        is_checked: false,
    };
    let signature = sign(&active, &note).unwrap();
    let check = |case: &str, note: &Note, signature: &[u8], expected: bool| {
        assert_eq!(keys.have_signed(note, signature), expected, "{case}");
    };
    check("the active root", &note, &signature, true);
    check("an older root", &note, &sign(&old, &note).unwrap(), true);
    check(
        "a foreign root",
        &note,
        &sign(&foreign, &note).unwrap(),
        false,
    );
    check("no signature", &note, &[], false);
    check(
        "another certificate",
        &Note {
            certificate: [2; 32],
            ..note
        },
        &signature,
        false,
    );
    check(
        "a later end",
        &Note {
            until_ms: 1001,
            ..note
        },
        &signature,
        false,
    );
    check(
        "more permissions",
        &Note {
            is_checked: true,
            ..note
        },
        &signature,
        false,
    );
    check(
        "another kind",
        &note,
        &sign(&active, &OtherKind(note.clone())).unwrap(),
        false,
    );
    assert!(!ServerKeys::default().have_signed(&note, &signature));
}
