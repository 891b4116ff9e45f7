//! Which settings the CA accepts, and which root they ask for.
//!
//! Source: docs/reference/details/mesh.md, "Certificates"; recording connect/ca.

use std::time::Duration;

use rcgen::{KeyPair, PKCS_ED25519};
use serde_json::{Value, json};
use tribune_api::duration::GoDuration;
use tribune_mesh_ca::CaSettings;
use tribune_mesh_ca::signing::authority;
use tribune_pki::built_in::{self, Lifetimes};
use tribune_pki::{LeafSpec, RootSpec, keys};
use tribune_state::mesh_ca::CaRoot;

use super::{CLUSTER, HOUR, OTHER_CLUSTER, assert_outcome, info, root_of};

const DEFAULTS: Lifetimes = Lifetimes {
    root: Duration::from_hours(87_600),
    leaf: Duration::from_hours(72),
};
const ACCEPTED: Result<&str, &str> = Ok("accepted");

fn parse(config: &Value) -> Result<CaSettings, String> {
    CaSettings::parse(config.as_object().unwrap(), DEFAULTS).map_err(|error| error.to_string())
}

/// `expected` has the lifetimes of leaves, intermediates and roots and the rate, or the error.
#[track_caller]
fn check_values(case: &str, config: Value, expected: Result<&str, &str>) {
    let found = parse(&config).map(|settings| {
        let lifetimes = [
            settings.lifetimes.leaf,
            settings.intermediate_ttl,
            settings.lifetimes.root,
        ];
        let [leaf, intermediate, root] = lifetimes.map(GoDuration::from);
        format!("{leaf} {intermediate} {root} {}/s", settings.leaves_per_s).replace("h0m0s", "h")
    });
    assert_outcome(case, found, expected);
}

#[test]
fn a_value_replaces_its_default() {
    let defaults = Ok("72h 8760h 87600h 50/s");
    let one_day = Ok("24h 8760h 87600h 50/s");
    check_values("nothing", json!({}), defaults);
    check_values("null", json!({ "LeafCertTTL": null }), defaults);
    check_values("an empty string", json!({ "LeafCertTTL": "" }), defaults);
    check_values("an unknown key", json!({ "Nope": 1 }), defaults);
    check_values("a duration", json!({ "LeafCertTTL": "24h" }), one_day);
    check_values(
        "nanoseconds",
        json!({ "LeafCertTTL": 86_400_000_000_000_i64 }),
        one_day,
    );
    check_values(
        "the spelling of files",
        json!({ "leaf_cert_ttl": "24h" }),
        one_day,
    );
    check_values(
        "intermediates",
        json!({ "IntermediateCertTTL": "9h" }),
        Ok("72h 9h 87600h 50/s"),
    );
    check_values(
        "roots",
        json!({ "RootCertTTL": "9h" }),
        Ok("72h 8760h 9h 50/s"),
    );
    check_values(
        "a rate",
        json!({ "CSRMaxPerSecond": 0.5 }),
        Ok("72h 8760h 87600h 0.5/s"),
    );
    check_values(
        "a quoted rate",
        json!({ "CSRMaxPerSecond": "7" }),
        Ok("72h 8760h 87600h 7/s"),
    );

    check_values(
        "a word",
        json!({ "LeafCertTTL": "abc" }),
        Err("'LeafCertTTL' time: invalid"),
    );
    check_values(
        "no unit",
        json!({ "RootCertTTL": "72" }),
        Err("'RootCertTTL' time: missing unit"),
    );
    check_values(
        "days",
        json!({ "LeafCertTTL": "3d" }),
        Err("'LeafCertTTL' time: unknown unit"),
    );
    check_values(
        "a list",
        json!({ "IntermediateCertTTL": ["9h"] }),
        Err("'IntermediateCertTTL'"),
    );
    check_values(
        "a word as rate",
        json!({ "CSRMaxPerSecond": "many" }),
        Err("'CSRMaxPerSecond'"),
    );
}

#[track_caller]
fn check_limits(case: &str, config: Value, expected: Result<&str, &str>) {
    let found = parse(&config).and_then(|settings| settings.check(DEFAULTS).map_err(str::to_owned));
    assert_outcome(case, found.map(|()| "accepted".to_owned()), expected);
}

#[test]
fn a_leaf_lasts_from_one_hour_to_one_year() {
    let leaf = |ttl: &str| json!({ "LeafCertTTL": ttl, "IntermediateCertTTL": "87600h" });
    let too_short = Err("leaf cert TTL must be greater or equal than 1h0m0s");
    check_limits("the defaults", json!({}), ACCEPTED);
    check_limits("one hour", leaf("1h"), ACCEPTED);
    check_limits("one year", leaf("8760h"), ACCEPTED);
    check_limits("a second less", leaf("59m59s"), too_short);
    check_limits("zero", leaf("0"), too_short);
    check_limits("negative", leaf("-72h"), too_short);
    check_limits("a second more", leaf("8760h1s"), Err("at most 8760h0m0s"));
    check_limits(
        "the longest duration",
        json!({ "LeafCertTTL": i64::MAX }),
        Err("at most"),
    );
}

#[test]
fn a_shorter_lifetime_from_the_files_blocks_no_other_setting() {
    let of_files = Lifetimes {
        leaf: Duration::from_secs(10),
        ..DEFAULTS
    };
    for (case, config, is_accepted) in [
        ("another setting", json!({ "CSRMaxPerSecond": 5 }), true),
        ("the same lifetime", json!({ "LeafCertTTL": "10s" }), true),
        (
            "another short lifetime",
            json!({ "LeafCertTTL": "11s" }),
            false,
        ),
    ] {
        let settings = CaSettings::parse(config.as_object().unwrap(), of_files).unwrap();
        assert_eq!(settings.check(of_files).is_ok(), is_accepted, "{case}");
    }
}

#[test]
fn a_ca_outlasts_its_leaves() {
    let three_times = Err("at least three times");
    let twice = Err("at least twice");
    check_limits(
        "three leaves",
        json!({ "IntermediateCertTTL": "216h" }),
        ACCEPTED,
    );
    check_limits(
        "a second less",
        json!({ "IntermediateCertTTL": "215h59m59s" }),
        three_times,
    );
    check_limits(
        "only a longer leaf",
        json!({ "LeafCertTTL": "2921h" }),
        three_times,
    );
    check_limits(
        "a root for two leaves",
        json!({ "RootCertTTL": "144h" }),
        ACCEPTED,
    );
    check_limits(
        "a root for a second less",
        json!({ "RootCertTTL": "143h59m59s" }),
        twice,
    );
}

#[test]
fn the_rate_is_zero_or_within_its_limits() {
    let rate = |rate: &str| json!({ "CSRMaxPerSecond": rate });
    let refused = Err("CSRMaxPerSecond must be from 0.1 to 1000000");
    check_limits("no limit", rate("0"), ACCEPTED);
    check_limits("the lowest", rate("0.1"), ACCEPTED);
    check_limits("the highest", rate("1000000"), ACCEPTED);
    check_limits("too low", rate("0.09"), refused);
    check_limits("too high", rate("1000001"), refused);
    check_limits("negative", rate("-1"), refused);
    check_limits("infinite", rate("inf"), refused);
    check_limits("not a number", rate("NaN"), refused);
}

#[test]
fn the_only_kind_of_key_is_p256() {
    let refused = Err("only EC keys of 256 bits");
    check_limits(
        "EC",
        json!({ "PrivateKeyType": "ec", "PrivateKeyBits": 256 }),
        ACCEPTED,
    );
    check_limits("quoted bits", json!({ "PrivateKeyBits": "256" }), ACCEPTED);
    check_limits("the default bits", json!({ "PrivateKeyBits": 0 }), ACCEPTED);
    check_limits("RSA", json!({ "PrivateKeyType": "rsa" }), refused);
    check_limits(
        "P-384",
        json!({ "PrivateKeyType": "ec", "PrivateKeyBits": 384 }),
        refused,
    );
    check_limits(
        "a root without a key",
        json!({ "RootCert": "a" }),
        Err("needs its PrivateKey"),
    );
}

#[test]
fn a_warning_names_each_setting_without_effect() {
    for (case, config, expected) in [
        (
            "known keys",
            json!({ "LeafCertTTL": "1h", "private_key_type": "ec" }),
            None,
        ),
        (
            "unknown keys without a value",
            json!({ "Nope": null, "Other": "" }),
            None,
        ),
        (
            "a misspelled key",
            json!({ "LeafCertsTTL": "1h" }),
            Some("LeafCertsTTL"),
        ),
        (
            "two of three keys",
            json!({ "A": 1, "B": 2, "RootCertTTL": "9h" }),
            Some("A, B"),
        ),
    ] {
        let warning = CaSettings::warning(config.as_object().unwrap());
        let sentence = warning
            .as_deref()
            .and_then(|warning| warning.split_once(". "));
        let named = sentence
            .and_then(|(first, _)| first.split_once(": "))
            .map(|(_, keys)| keys);
        assert_eq!(named, expected, "{case}");
    }
}

/// The operator has the key and the certificate of `own`. `expected` says what of them the new root
/// has, or it has the error.
#[track_caller]
fn check_root(case: &str, own: &CaRoot, key: &str, root: &str, expected: Result<&str, &str>) {
    let settings = parse(&json!({ "PrivateKey": key, "RootCert": root })).unwrap();
    let found = settings
        .new_root(&root_of(CLUSTER))
        .map_err(|error| error.to_string())
        .map(|new| {
            assert_eq!(
                info(&new.root_cert).uris,
                [format!("spiffe://{CLUSTER}.consul")],
                "{case}"
            );
            assert!(authority(&new, &new.root_cert).is_ok(), "{case}");
            if new.id == own.id {
                "its root".to_owned()
            } else if new.signing_key_id == own.signing_key_id {
                "its key".to_owned()
            } else {
                "neither".to_owned()
            }
        });
    assert_outcome(case, found, expected);
}

#[test]
fn an_operator_may_bring_a_p256_key_and_a_root_of_this_cluster() {
    let own = root_of(CLUSTER);
    let key = own.signing_key.expose().as_str();
    let root = own.root_cert.as_str();
    let sec1 = keys::sec1(key).unwrap();
    check_root("nothing", &own, "", "", Ok("neither"));
    check_root("a key", &own, key, "", Ok("its key"));
    check_root("a key as SEC 1", &own, &sec1, "", Ok("its key"));
    check_root("a key and its root", &own, key, root, Ok("its root"));
    check_root(
        "white space around the root",
        &own,
        &sec1,
        &format!("\n {root}\n"),
        Ok("its root"),
    );

    let ed25519 = KeyPair::generate_for(&PKCS_ED25519)
        .unwrap()
        .serialize_pem();
    check_root("an Ed25519 key", &own, &ed25519, "", Err("not a P-256 key"));
    check_root(
        "a certificate as the key",
        &own,
        root,
        "",
        Err("not a P-256 key"),
    );

    let foreign = Err("RootCert must be one certificate with the URI");
    let with_same_key = |spec: RootSpec| spec.create(Some(key)).unwrap().certificate;
    let of_other_cluster = with_same_key(built_in::root_spec(OTHER_CLUSTER.parse().unwrap(), HOUR));
    let spec = built_in::root_spec(CLUSTER.parse().unwrap(), HOUR);
    let without_uri = with_same_key(RootSpec {
        uri: None,
        ..spec.clone()
    });
    check_root("a root without its key", &own, "", root, foreign);
    check_root(
        "another trust domain",
        &own,
        key,
        &of_other_cluster,
        foreign,
    );
    check_root("no trust domain", &own, key, &without_uri, foreign);
    check_root(
        "two certificates",
        &own,
        key,
        &format!("{root}{root}"),
        foreign,
    );
    check_root(
        "a root followed by its key",
        &own,
        key,
        &format!("{root}{key}"),
        foreign,
    );

    let no_ca = Err("no CA that matches the key");
    let leaf_spec = LeafSpec {
        uri: spec.uri.clone(),
        valid_for: HOUR,
        ..LeafSpec::default()
    };
    let leaf = authority(&own, root).unwrap().create(&leaf_spec).unwrap();
    let expired = with_same_key(RootSpec {
        valid_for: Duration::ZERO,
        ..spec
    });
    check_root(
        "the root of another key",
        &own,
        key,
        &root_of(CLUSTER).root_cert,
        no_ca,
    );
    check_root("a leaf", &own, &leaf.key, &leaf.certificate, no_ca);
    check_root(
        "an expired root",
        &own,
        key,
        &expired,
        Err("it has expired"),
    );
}

#[test]
fn another_datacenter_learns_of_an_operators_key_but_never_gets_it() {
    let active = root_of(CLUSTER);
    let replaced = root_of(CLUSTER);
    let key = active.signing_key.expose();
    let root = &active.root_cert;
    for (case, config, has_own_key, has_own_root) in [
        ("nothing", json!({}), false, false),
        ("a key", json!({ "PrivateKey": key }), true, false),
        (
            "a key and a root",
            json!({ "PrivateKey": key, "RootCert": root }),
            true,
            true,
        ),
        (
            "a replaced key",
            json!({ "PrivateKey": replaced.signing_key.expose() }),
            false,
            false,
        ),
    ] {
        let shared = parse(&config)
            .unwrap()
            .shared(config.as_object().unwrap(), &active);
        assert_eq!(
            (shared.has_own_key, shared.has_own_root),
            (has_own_key, has_own_root),
            "{case}"
        );
        assert!(!format!("{shared:?}").contains("BEGIN"), "{case}");
    }
}

#[test]
fn settings_are_equal_if_their_values_mean_the_same() {
    let defaults = parse(&json!({})).unwrap();
    for (case, config, expected) in [
        (
            "another spelling",
            json!({ "leaf_cert_ttl": "4320m", "CSRMaxPerSecond": "50.0" }),
            true,
        ),
        ("leaves", json!({ "LeafCertTTL": "73h" }), false),
        (
            "intermediates",
            json!({ "IntermediateCertTTL": "8761h" }),
            false,
        ),
        ("roots", json!({ "RootCertTTL": "87601h" }), false),
        ("the rate", json!({ "CSRMaxPerSecond": 51 }), false),
    ] {
        assert_eq!(
            parse(&config).unwrap().has_values_of(&defaults),
            expected,
            "{case}"
        );
    }
}
