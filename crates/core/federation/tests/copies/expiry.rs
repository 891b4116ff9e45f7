//! Tokens that have expired by the clock of a copy, which may be ahead.

use super::*;

const HOUR_MS: u64 = 3_600_000;

fn expiring_token(number: u8) -> AclRow {
    let plain = token(number).token().unwrap().clone();
    AclRow::new(
        &id(number),
        Details::Token(TokenDetails {
            expires_ms: Some(HOUR_MS),
            ..plain
        }),
    )
}

#[test]
fn a_copy_whose_clock_is_ahead_takes_a_new_token() {
    let (mut east, mut west) = pair();
    east.create(expiring_token(3));
    west.wall_ms = 2 * HOUR_MS;
    west.copy(&east);
    assert!(west.has_token(3));
    assert_eq!(west.conflicts(), []);
}

#[test]
fn a_copy_whose_clock_is_ahead_keeps_a_token_that_its_source_has_lost() {
    let (mut east, mut west) = pair();
    let backup = east.clone();
    east.create(expiring_token(3));
    west.copy(&east);
    east.restore(&backup);
    west.wall_ms = 2 * HOUR_MS;
    west.copy(&east);
    assert!(west.has_token(3));
    assert_eq!(west.conflicts(), [ConflictKind::OnlyHere]);
}
