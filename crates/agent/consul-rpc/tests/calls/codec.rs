//! The codec against recorded bytes, and against any bytes.

use bytes::Bytes;
use proptest::prelude::*;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tribune_api::acl::Variables;
use tribune_api::duration::GoDuration;
use tribune_api::duration::json::as_text;
use tribune_api::health::HealthCheck;
use tribune_api::json::Base64;
use tribune_api::time::GoTime;
use tribune_consul_wire::msgpack::{CodecError, RawBytes, append, decode, decode_nonzero, encode};
use tribune_consul_wire::options::CallOptions;

use crate::server::{Packed, to_json};
use crate::{properties, recordings};

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct GoForms {
    #[serde(serialize_with = "as_text")]
    duration: GoDuration,
    time: GoTime,
    base64: Base64,
    bytes: Bytes,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    skipped: Vec<String>,
}

#[test]
fn the_types_of_the_api_have_the_binary_forms_of_go() {
    // `NotBefore` of a recorded root.
    let time = b"\x01\0\0\0\x0e\xe2\xb6\x14\xc3\0\0\0\0\xff\xff";
    let forms = GoForms {
        duration: GoDuration(200),
        time: GoTime::from_unix_secs(0x0e_e2b6_14c3 - 62_135_596_800),
        base64: Base64(Bytes::from_static(b"\xff")),
        bytes: Bytes::from_static(time),
        skipped: Vec::new(),
    };
    let parts: [&[u8]; 5] = [
        b"\xdf\0\0\0\x05\xa8duration\xcc\xc8\xa4time\xaf",
        time,
        b"\xa6base64\xa1\xff\xa5bytes\xaf",
        time,
        b"\xa7skipped\xc0",
    ];
    assert_eq!(encode(&forms).unwrap(), parts.concat());
    assert_eq!(decode::<GoForms>(&parts.concat()).unwrap(), forms);
}

#[test]
fn nil_is_zero_and_unknown_fields_and_broken_text_are_accepted() {
    let sent = b"\x84\xa4Node\xc0\xa5Later\x91\x80\xa6Output\xa2a\xc3\xabServiceTags\x91\xc0";
    let output = "a\u{fffd}".to_owned();
    let service_tags = Some(vec![String::new()]);
    assert_eq!(
        decode(sent),
        Ok(HealthCheck {
            output,
            service_tags,
            ..HealthCheck::default()
        })
    );
    assert_eq!(decode(b"\xc0"), Ok(HealthCheck::default()));
}

#[test]
fn a_struct_sees_only_its_own_fields_but_also_their_zero_values() {
    #[derive(Debug, Default, PartialEq, Deserialize)]
    #[serde(default, deny_unknown_fields)]
    struct Known {
        #[serde(alias = "old")]
        name: Option<String>,
    }
    let sent = b"\x83\xa1\xff\xa1\xff\xa5later\x81\xa4name\x01\xa3old\xa0";
    assert_eq!(
        decode(sent),
        Ok(Known {
            name: Some(String::new())
        })
    );
    assert_eq!(
        decode::<Known>(b"\x81\xa5later\xa2x"),
        Err(CodecError::Truncated)
    );
}

#[test]
fn text_with_the_bytes_of_a_time_stays_text() {
    let bytes = GoTime::from_unix_secs(1_700_000_000).to_binary();
    let sent = encode(&std::collections::BTreeMap::from([(
        "Output",
        RawBytes(&bytes),
    )]))
    .unwrap();
    let text = String::from_utf8_lossy(&bytes);
    assert_eq!(decode::<HealthCheck>(&sent).unwrap().output, text);
    assert_eq!(decode::<Value>(&sent).unwrap(), json!({"Output": text}));
}

#[test]
fn depth_and_memory_are_limited() {
    assert_eq!(decode::<Value>(&[0x91; 100_000]), Err(CodecError::TooDeep));
    let empty_checks = [&[0xdd, 0, 0x10, 0, 0][..], &[0x80; 1 << 20]].concat();
    assert_eq!(
        decode::<Vec<HealthCheck>>(&empty_checks),
        Err(CodecError::TooManyItems)
    );
    assert_eq!(
        decode::<Vec<u8>>(&[0xdd, 0xff, 0xff, 0xff, 0xff]),
        Err(CodecError::Truncated)
    );
}

#[test]
fn an_error_does_not_repeat_a_string() {
    let error = decode::<u64>(b"\xa6secret").unwrap_err();
    assert_eq!(error.to_string(), "expected u64, but found a string");
}

#[test]
fn recorded_values_are_read_back() {
    for recording in recordings::all() {
        let encoded = encode(&recording.arguments).unwrap();
        assert_eq!(to_json(&mut &encoded[..]), recording.arguments);
        assert_eq!(decode(&encoded), Ok(recording.arguments));
    }
}

#[test]
fn packed_arguments_have_their_options_in_the_last_value() {
    let mut packed = Packed::default();
    packed.push("service-defaults").unwrap();
    packed.push(&json!({"Datacenter": "dc2"})).unwrap();
    assert_eq!(
        CallOptions::of(&encode(&packed).unwrap())
            .unwrap()
            .datacenter,
        "dc2"
    );
}

proptest! {
    #[test]
    fn any_bytes_give_a_value_or_an_error(bytes: Vec<u8>) {
        properties::check(&bytes);
        let _ = CallOptions::of(&bytes);
    }

    #[test]
    fn a_damaged_entry_gives_a_value_or_an_error(damage: [(prop::sample::Index, u8); 2]) {
        let sources = json!([{"Name": "web", "Action": "allow", "LegacyCreateTime": null}]);
        let mut bytes = encode("service-intentions").unwrap().to_vec();
        let request = json!({"Op": "upsert-cas", "Entry": {"Name": "db", "Sources": sources}});
        append(&mut bytes, &request).unwrap();
        for (place, byte) in damage {
            *place.get_mut(&mut bytes) = byte;
        }
        properties::check(&bytes);
    }

    #[test]
    fn damaged_recordings_give_a_value_or_an_error(
        which: prop::sample::Index,
        damage: [(prop::sample::Index, u8); 2],
    ) {
        static ENCODED: std::sync::LazyLock<Vec<Bytes>> = std::sync::LazyLock::new(|| {
            recordings::all().iter().map(|call| encode(&call.arguments).unwrap()).collect()
        });
        let mut bytes = which.get(&ENCODED).to_vec();
        for (place, byte) in damage {
            *place.get_mut(&mut bytes) = byte;
        }
        properties::check(&bytes);
        let _ = CallOptions::of(&bytes);
    }
}

#[test]
fn only_the_faster_decoding_takes_a_zero_for_an_absent_field() {
    #[derive(Debug, Default, PartialEq, Deserialize)]
    #[serde(default)]
    struct Texts {
        empty: Option<String>,
        full: Option<String>,
    }
    let bytes = encode(&json!({ "empty": "", "full": "x", "other": 0 })).unwrap();
    let texts = |empty: Option<&str>| Texts {
        empty: empty.map(Into::into),
        full: Some("x".into()),
    };
    assert_eq!(
        (decode(&bytes), decode_nonzero(&bytes)),
        (Ok(texts(Some(""))), Ok(texts(None)))
    );
}

#[test]
fn the_variable_of_a_templated_policy_has_the_name_of_its_go_field() {
    let variables = Variables {
        name: "web".to_owned(),
    };
    let encoded = encode(&variables).unwrap();
    assert!(encoded.ends_with(b"\xa4Name\xa3web"));
    assert_eq!(decode::<Variables>(&encoded), Ok(variables));
    assert_eq!(
        decode::<Variables>(b"\x81\xa4Name\xc0"),
        Ok(Variables::default())
    );
    assert_eq!(decode::<Variables>(b"\xc0"), Ok(Variables::default()));
    assert_eq!(
        decode::<Variables>(b"\x81\xa4name\xa3web"),
        Ok(Variables::default())
    );
}
