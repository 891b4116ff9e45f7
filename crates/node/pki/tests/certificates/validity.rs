//! When an agent switches to a certificate that a server has just signed.

use tribune_pki::{CertificateInfo, EarlyCertificate, Validity};

/// The validity of a certificate that lives for 100 seconds.
fn validity(issuer: &str, start_s: i64) -> Validity {
    Validity::of(&CertificateInfo {
        subject: "leaf".to_owned(),
        issuer: issuer.to_owned(),
        serial: String::new(),
        not_before_s: start_s,
        not_after_s: start_s + 100,
        uris: Vec::new(),
    })
}

/// Offers a certificate to an agent that has one, and returns the start of the chosen one.
fn offer(early: &mut EarlyCertificate<i64>, issuer: &str, [start_s, now_s]: [i64; 2]) -> i64 {
    early
        .choose(start_s, validity(issuer, start_s), now_s, true)
        .unwrap_or(REFUSED)
}

const REFUSED: i64 = -1;

#[test]
fn only_a_certificate_that_is_valid_now_is_chosen() {
    let mut early = EarlyCertificate::default();
    assert_eq!(offer(&mut early, "a", [9000, 1000]), REFUSED);
    assert_eq!(offer(&mut early, "a", [900, 1000]), REFUSED);
    assert_eq!(offer(&mut early, "a", [990, 1000]), 990);
}

#[test]
fn a_certificate_is_valid_only_once_its_signer_is() {
    for (case, signer_name, signer_start_s, now_s, expected) in [
        ("at the start", "a", 0, 1000, true),
        ("before the start", "a", 0, 999, false),
        ("after the end", "a", 0, 1101, false),
        ("before the start of its signer", "a", 1050, 1049, false),
        ("at the start of its signer", "a", 1050, 1050, true),
        ("before the start of another CA", "b", 1050, 1049, true),
    ] {
        let signer = CertificateInfo {
            subject: signer_name.to_owned(),
            issuer: "root".to_owned(),
            serial: String::new(),
            not_before_s: signer_start_s,
            not_after_s: 9000,
            uris: Vec::new(),
        };
        assert_eq!(
            validity("a", 1000).below(&signer).contains(now_s),
            expected,
            "{case}"
        );
    }
}

#[test]
fn a_certificate_with_the_wrong_date_is_better_than_none() {
    let mut early = EarlyCertificate::default();
    assert_eq!(
        early.choose("expired", validity("a", 100), 1000, false),
        Ok("expired")
    );
    assert_eq!(
        early.choose("early", validity("a", 1020), 1000, false),
        Ok("early")
    );
    assert_eq!(
        early.choose("later", validity("a", 1040), 1020, false),
        Ok("early")
    );
}

#[test]
fn a_clock_that_stays_behind_only_delays_a_certificate() {
    let mut early = EarlyCertificate::default();
    assert_eq!(offer(&mut early, "a", [9000, 990]), REFUSED);
    assert_eq!(offer(&mut early, "a", [1020, 1000]), REFUSED);
    assert_eq!(offer(&mut early, "a", [1030, 1010]), REFUSED);
    assert_eq!(offer(&mut early, "a", [1040, 1020]), 1020);
}

#[test]
fn a_held_certificate_is_dropped_when_another_ca_signs() {
    let mut early = EarlyCertificate::default();
    assert_eq!(offer(&mut early, "a", [1020, 1000]), REFUSED);
    assert_eq!(offer(&mut early, "b", [1040, 1020]), REFUSED);
}
