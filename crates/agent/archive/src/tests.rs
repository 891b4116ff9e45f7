//! Archives of both kinds, whole and damaged.

use std::io::Cursor;

use flate2::write::GzEncoder;
use proptest::prelude::*;
use serde_json::{Value, json};

use super::*;

/// The `state.bin` of Consul with these records.
fn state(records: &[(u8, Value)]) -> Vec<u8> {
    let mut bytes = vec![0x80];
    for (code, value) in records {
        bytes.push(*code);
        consul::msgpack::put(&mut bytes, value).unwrap();
    }
    bytes
}

fn sample() -> Vec<u8> {
    let id = "11111111-2222-3333-4444-555555555555";
    let service = json!({ "ID": "w", "Service": "web", "Tags": null, "Port": 80, "New": [1] });
    let check = json!({ "CheckID": "c", "Definition": { "Interval": 5_000_000_000_u64 } });
    state(&[
        (
            0,
            json!({ "Node": "n", "Address": "10.0.0.1", "NodeMeta": { "rack": "1" } }),
        ),
        (0, json!({ "Node": "n", "Service": service })),
        (0, json!({ "Node": "n", "Check": check })),
        (0, json!({ "Node": "n", "PeerName": "east" })),
        (
            6,
            json!([{ "Node": "n", "Coord": { "Vec": vec![0.5; 8], "Error": 1 } }]),
        ),
        (
            3,
            json!({ "ID": id, "Node": "n", "TTL": "10s", "Behavior": "delete" }),
        ),
        (
            2,
            json!({ "Key": "k", "Value": "v", "Flags": u64::MAX, "Session": id }),
        ),
        (9, json!({ "MinQuorum": 3, "LastContactThreshold": 1000 })),
        (17, json!({ "AccessorID": id, "SecretID": "secret" })),
        (
            31,
            json!({ "Key": "server-management-token", "Value": "of the servers" }),
        ),
    ])
}

fn of_consul(state: &[u8]) -> Vec<u8> {
    let meta = Meta {
        version: 1,
        size: state.len() as u64,
        index: 7,
        ..Meta::default()
    };
    let mut writer = ArchiveWriter::new(Vec::new(), &meta).unwrap();
    writer.write_all(state).unwrap();
    writer.finish().unwrap()
}

fn rows_of(mut archive: &[u8]) -> io::Result<(Vec<Row>, Contents)> {
    let mut rows = Vec::new();
    let contents = read(&mut archive, &mut |row| {
        rows.push(row);
        Ok(())
    })?;
    Ok((rows, contents))
}

fn check_refused(archive: &[u8], why: &str) {
    let error = rows_of(archive).unwrap_err().to_string();
    assert!(error.contains(why), "{error:?} lacks {why:?}");
}

#[test]
fn rows_are_the_same_from_consul_to_tribune_and_back() {
    let (rows, contents) = rows_of(&of_consul(&sample())).unwrap();
    let shown: Vec<Value> = rows.iter().map(to_json).collect();
    assert_eq!(shown[2]["Check"]["Definition"]["Interval"], "5s");
    assert_eq!(
        (&shown[5]["Flags"], &shown[5]["Session"]),
        (&json!(u64::MAX), &shown[4]["ID"])
    );
    let left_out: Vec<&String> = contents.report.left_out.keys().collect();
    assert!(left_out.contains(&&"nodes, services and checks of peers".to_owned()));
    assert_eq!(contents.report.taken["ACL tokens"], 1);

    let mut bytes = Vec::new();
    rows.iter().for_each(|row| row.put(&mut bytes));
    assert!(!String::from_utf8_lossy(&bytes).contains("of the servers"));
    let mut ours = begin(
        Vec::new(),
        Meta {
            size: bytes.len() as u64,
            ..contents.meta
        },
    )
    .unwrap();
    ours.write_all(&bytes).unwrap();
    let ours = ours.finish().unwrap();
    let mut back = Vec::new();
    assert_eq!(rows_of(&ours).unwrap().0, rows);
    let meta = verify(&*ours).unwrap();
    convert_for_consul(
        &mut Cursor::new(&ours),
        meta,
        ConsulVersion::NEWEST,
        &mut back,
    )
    .unwrap();
    assert_eq!(
        convert_for_consul_in_memory(&ours, ConsulVersion::NEWEST)
            .map(|converted| rows_of(&converted.archive).unwrap().1.meta)
            .unwrap(),
        verify(&*back).unwrap()
    );
    let (rows, contents) = rows_of(&back).unwrap();
    assert_eq!(contents.records["Tombstone"].records, 1);
    assert_eq!(rows.iter().map(to_json).collect::<Vec<_>>(), shown);
    assert!(contents.report.is_from_consul && contents.meta.index == 7);
}

#[test]
fn the_servers_are_not_exported_as_the_service_consul() {
    let service = |id: &str| json!({ "Node": "n", "Service": { "ID": id, "Service": id } });
    let check = json!({ "Node": "n", "Check": { "CheckID": "c", "ServiceID": "consul" } });
    let records = [
        json!({ "Node": "n" }),
        service("consul"),
        service("web"),
        check,
    ];
    let archive = of_consul(&state(&records.map(|record| (0, record))));
    let converted = convert_for_consul_in_memory(&archive, ConsulVersion::OLDEST).unwrap();
    let (rows, _) = rows_of(&converted.archive).unwrap();
    assert!(
        matches!(&*rows, [Row::Node(_), Row::Service(web)] if web.id.as_str() == "web"),
        "{rows:?}"
    );
}

#[test]
fn references_are_spelled_as_the_rows_that_consul_takes_them_for() {
    let service = |id: &str| {
        (
            0,
            json!({ "Node": "n", "Service": { "ID": id, "Service": "s" } }),
        )
    };
    let check = |id: &str, service: &str| {
        (
            0,
            json!({ "Node": "N", "Check": { "CheckID": id, "ServiceID": service } }),
        )
    };
    let session = json!({
        "ID": "11111111-2222-3333-4444-555555555555", "Node": "n",
        "Checks": ["ready"], "NodeChecks": ["DISK", "gone"], "ServiceChecks": [{ "ID": "READY" }],
    });
    let archive = of_consul(&state(&[
        service("api"),
        service("Web"),
        service("web"),
        check("Ready", "Api"),
        check("exact", "web"),
        check("disk", ""),
        (3, session),
    ]));
    let (rows, _) = rows_of(&archive).unwrap();
    let [
        ..,
        Row::Check(ready),
        Row::Check(exact),
        Row::Check(disk),
        Row::Session(session),
    ] = &*rows
    else {
        panic!("{rows:?}")
    };
    assert_eq!(
        [ready, exact, disk].map(|check| check.service_id.as_str()),
        ["api", "web", ""]
    );
    assert_eq!(session.checks, ["Ready".into()]);
    assert_eq!(
        session.node_checks,
        Some(vec!["disk".into(), "gone".into()])
    );
    assert_eq!(
        session.service_checks,
        Some(vec![("Ready".into(), String::new())])
    );
}

#[test]
fn bad_records_are_named() {
    for (state, why) in [
        (Vec::new(), "header"),
        (
            b"\x80\x02".to_vec(),
            "record 1 of state.bin (KVS): the data ends",
        ),
        (b"\x80\x10\xc1".to_vec(), "0xc1"),
        (b"\x80\x10\xdb\xff\xff\xff\xff".to_vec(), "too large"),
        ([b"\x80\x10".as_slice(), &[0x91; 100]].concat(), "nested"),
        (
            [b"\x80\x10\xdd\xff\xff\xff\xff".to_vec(), vec![0; 300_000]].concat(),
            "more than",
        ),
        (b"\x80\x16\xa3\xa1x\x80".to_vec(), "unknown kind"),
        (state(&[(70, json!({}))]), "unknown type 70"),
        (state(&[(2, json!({ "Key": "k", "Flags": "1" }))]), "Flags"),
        (
            state(&[(2, json!({ "Key": "k", "Namespace": "team" }))]),
            "Enterprise",
        ),
        (
            state(&[(2, json!({ "Key": "k", "ModifyIndex": u64::MAX }))]),
            "out of range",
        ),
        (
            state(&[(0, json!({ "Node": "n", "Service": {} }))]),
            "id of the service",
        ),
    ] {
        check_refused(&of_consul(&state), why);
    }
}

#[test]
fn a_bad_container_is_named() {
    let meta: (_, &[u8]) = ("meta.json", b"{}");
    let state: (_, &[u8]) = ("state.bin", b"\x80");
    for (files, why) in [
        (vec![meta, state], "lacks SHA256SUMS"),
        (
            vec![meta, state, ("SHA256SUMS", b"")],
            "checksum of meta.json",
        ),
        (vec![state, state], "twice"),
        (vec![("other", b"".as_slice())], "unexpected file"),
        (
            vec![("meta.json", br#"{"Version":2}"#.as_slice())],
            "version 2",
        ),
    ] {
        let mut out = GzEncoder::new(Vec::new(), Default::default());
        files
            .iter()
            .for_each(|(name, bytes)| container::put_file(&mut out, name, bytes).unwrap());
        check_refused(&out.finish().unwrap(), why);
    }
    let whole = of_consul(&sample());
    (0..whole.len()).for_each(|length| check_refused(&whole[..length], "failed to decompress"));
    check_refused(
        &[&whole, b"more".as_slice()].concat(),
        "failed to decompress",
    );
}

proptest! {
    #[test]
    fn a_changed_record_gives_an_error_or_valid_rows(at: prop::sample::Index, byte: u8) {
        let (mut state, mut bytes) = (sample(), Vec::new());
        *at.get_mut(&mut state) = byte;
        let (rows, _) = rows_of(&of_consul(&state)).unwrap_or_default();
        rows.iter().for_each(|row| row.put(&mut bytes));
        let mut rows = rows.into_iter();
        let is_next = |row| if rows.next().as_ref() == Some(&row) { Ok(()) } else { Err(()) };
        prop_assert_eq!(RowDecoder::default().decode(&bytes, is_next), Ok(Ok(())));
        prop_assert_eq!(rows.next(), None);
    }
}

#[test]
fn an_active_root_without_a_cluster_id_is_not_exported() {
    let convert = |active| {
        let root = tribune_state::mesh_ca::CaRoot {
            id: "root".to_owned(),
            name: "root".to_owned(),
            serial_number: 1,
            signing_key_id: String::new(),
            not_before_s: 0,
            not_after_s: 1,
            root_cert: "not a certificate".to_owned(),
            signing_key: tribune_state::Secret::new(String::new()),
            private_key_type: "ec".to_owned(),
            private_key_bits: 256,
            active,
            create_index: tribune_state::Index(1),
            modify_index: tribune_state::Index(1),
        };
        let mut rows = Vec::new();
        Row::CaRoot(root.into()).put(&mut rows);
        let meta = Meta {
            size: rows.len() as u64,
            index: 7,
            ..Meta::default()
        };
        let mut writer = begin(Vec::new(), meta).unwrap();
        writer.write_all(&rows).unwrap();
        convert_for_consul_in_memory(&writer.finish().unwrap(), ConsulVersion::NEWEST).map(drop)
    };

    let error = convert(true).unwrap_err();
    assert_eq!(
        error.to_string(),
        "the active CA root contains no cluster id"
    );
    convert(false).unwrap();
}
