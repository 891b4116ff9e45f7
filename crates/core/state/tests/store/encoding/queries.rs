//! Tests of the encoding of queries and answers.

use proptest::prelude::*;
use tribune_state::catalog::{
    Catalog, CatalogBody, CatalogQuery, CheckRow, CheckStatus, Instance, InstanceStatus,
    Neighbourhood, NodeInfo, NodeRow, ServiceRead, ServiceRow,
};
use tribune_state::codec::{decode_answer, decode_query, encode_answer, encode_ops, encode_query};
use tribune_state::coordinate::{Coordinate, CoordinateQuery, CoordinateRow};
use tribune_state::filter::{Filter, INSTANCE};
use tribune_state::kv::{KvBody, KvQuery, KvRow, Lock};
use tribune_state::session::{SessionQuery, SessionRow};
use tribune_state::summary::{First, Summary};
use tribune_state::{
    Answer, Body, Caller, Index, Key, LogIndex, NodeName, Query, ServiceName, SessionId, Tenancy,
    cluster_settings, txn,
};

use crate::support::hex_lines;

fn queries(text: &str) -> Vec<Query> {
    let node = || NodeName::from(text);
    let service = || ServiceName::from(text);
    let read = ServiceRead {
        service: service(),
        tags: vec![text.to_owned()],
        ..ServiceRead::default()
    };
    let filter = Filter::new("Node.Node == a", &INSTANCE).unwrap();
    let catalog = [
        Catalog::Nodes,
        Catalog::Node(node()),
        Catalog::Services,
        Catalog::Service(read.clone()),
        Catalog::NodeChecks(node()),
        Catalog::ServiceChecks(service()),
        Catalog::State(text.to_owned()),
        Catalog::NodeInfos,
        Catalog::NodeInfo(node()),
        Catalog::Dump,
        Catalog::Nothing,
    ];
    let full = CatalogQuery {
        what: Catalog::Service(read),
        node_meta: [(text.to_owned(), text.to_owned())].into(),
        filter: Some(filter),
        near: Some(node()),
    };
    let keys = KvQuery::Keys {
        prefix: text.into(),
        separator: b"/".to_vec(),
    };
    let mut queries = vec![
        Query::Kv(KvQuery::Get(text.into())),
        Query::Kv(KvQuery::List(text.into())),
        Query::Kv(keys),
        Query::Session(SessionQuery::Info(SessionId(uuid::Uuid::from_u128(7)))),
        Query::Session(SessionQuery::None),
        Query::Session(SessionQuery::Node(node())),
        Query::Session(SessionQuery::List),
    ];
    queries.extend(catalog.map(|what| Query::Catalog(what.into())));
    queries.extend([
        Query::Catalog(full),
        Query::Txn(txn::TxnQuery {
            ops: encode_ops(&[]),
        }),
        Query::ConnectRoots,
        Query::Coordinate(CoordinateQuery::Nodes(None)),
        Query::Coordinate(CoordinateQuery::Node(node(), Some(text.to_owned()))),
        Query::Autopilot,
        Query::Catalog(Catalog::ServiceStatus(ServiceRead::default()).into()),
        Query::Catalog(Catalog::Address(std::net::Ipv4Addr::LOCALHOST.into()).into()),
        Query::Catalog(Catalog::VirtualAddress(service()).into()),
        Query::System,
        Query::Summary,
        Query::TxnBytes(txn::TxnQuery {
            ops: encode_ops(&[]),
        }),
        Query::FeatureGates,
    ]);
    queries
}

fn answers() -> Vec<Answer> {
    let kv = KvRow::new(Tenancy::default(), b"k", b"v", 1, Lock::default(), Index(2)).into();
    let node = || {
        std::sync::Arc::new(NodeRow {
            node: "n".into(),
            ..NodeRow::default()
        })
    };
    let service = || {
        std::sync::Arc::new(ServiceRow {
            id: "s".into(),
            ..ServiceRow::default()
        })
    };
    let check = || {
        std::sync::Arc::new(CheckRow {
            id: "c".into(),
            ..CheckRow::default()
        })
    };
    let instance = Instance {
        node: node(),
        service: service(),
        checks: vec![check()].into(),
    };
    let info = NodeInfo {
        node: node(),
        services: vec![service()],
        checks: vec![check()],
    };
    let status = InstanceStatus {
        node: node(),
        service: service(),
        status: CheckStatus::Warning,
    };
    let left = cluster_settings::LeftServer {
        server: cluster_settings::ServerRow::default(),
        reason: cluster_settings::LeaveReason::Gone,
        since_ms: 1,
    };
    let system = cluster_settings::SystemInfo {
        cluster_id: uuid::Uuid::from_u128(7),
        servers: vec![cluster_settings::ServerRow::default().into()],
        left_servers: vec![left.into()],
    };
    let summary = Summary {
        services: 1,
        nodes: First {
            total: 1,
            rows: vec![info.clone()],
        },
        instances: First {
            total: 2,
            rows: vec![instance.clone()],
        },
        keys: First {
            total: 3,
            rows: vec![Key::from("k")],
        },
    };
    let coordinate = CoordinateRow {
        node: "n".into(),
        segment: String::new(),
        coordinate: Coordinate::default(),
    };
    let catalog = [
        CatalogBody::Nodes(vec![node()]),
        CatalogBody::Node(Some((node(), vec![service()]))),
        CatalogBody::Services([("s".into(), vec!["t".to_owned()])].into()),
        CatalogBody::Instances(vec![instance]),
        CatalogBody::Checks(vec![check()]),
        CatalogBody::NodeInfos(vec![info]),
        CatalogBody::TooCostly,
    ];
    let mut bodies = vec![
        Body::Kv(KvBody::Rows(vec![kv])),
        Body::Kv(KvBody::Keys(vec![Key::from("k")])),
        Body::Session(vec![SessionRow::default().into()]),
    ];
    bodies.extend(catalog.map(Body::Catalog));
    bodies.extend([
        Body::Txn(Box::default()),
        Body::ConnectRoots(Vec::new()),
        Body::Coordinate(vec![coordinate.into()]),
        Body::Autopilot(None),
        Body::Catalog(CatalogBody::InstanceStatuses(vec![status])),
        Body::Catalog(CatalogBody::Address(Some(
            std::net::Ipv4Addr::LOCALHOST.into(),
        ))),
        Body::System(system.into()),
        Body::Summary(summary.into()),
        Body::Bytes(300),
        Body::FeatureGates(Some(cluster_settings::FeatureGates::default())),
    ]);
    let answer = |body| Answer {
        index: Index(300),
        index_without_wait: Index(2),
        at: LogIndex(301),
        is_filtered: false,
        body,
    };
    bodies.into_iter().map(answer).collect()
}

fn encoded() -> Vec<bytes::Bytes> {
    let queries = queries("a")
        .into_iter()
        .map(|query| encode_query(&query, &Caller::Anonymous));
    queries
        .chain(
            answers()
                .iter()
                .filter_map(|answer| encode_answer(answer, 1 << 10)),
        )
        .collect()
}

/// Servers of other versions have these bytes: they must not change.
#[test]
fn the_bytes_of_every_variant_stay_the_same() {
    let lines: String = encoded().iter().map(|bytes| hex_lines(bytes)).collect();
    insta::assert_snapshot!(lines, @"
    010000016100
    010001016100
    0100020161012f00
    010100100000000000000000000000000000000700
    01010100
    010102016100
    01010300
    01020000000000
    010201016100000000
    01020200000000
    0102030161010161000000000000
    010204016100000000
    010205016100000000
    010206016100000000
    01020700000000
    010208016100000000
    01020900000000
    01020a00000000
    0102030161010161000001016101610108696e7374616e63650e4e6f64652e4e6f6465203d3d2061
    01016100
    0103010000
    010400
    0105000000
    010501016101016100
    010600
    01020b0000000000000000
    01020c007f00000100000000
    01020d016100000000
    010700
    010800
    0109010000
    010a00
    01ac0202ad02000001016b017601000202
    01ac0202ad02000101016b
    01ac0202ad02010110000000000000000000000000000000000000000000000000000000
    01ac0202ad0202000100016e00000000000000
    01ac0202ad0202010100016e00000000000000010010000000000000000000000000000000000001
    7300000000000002020000000000
    01ac0202ad020202010173010174
    01ac0202ad0202030100016e00000000000000001000000000000000000000000000000000000173
    000000000000020200000000000100016300020000000000000000000000
    01ac0202ad0202040100016300020000000000000000000000
    01ac0202ad0202050100016e00000000000000010010000000000000000000000000000000000001
    73000000000000020200000000000100016300020000000000000000000000
    01ac0202ad020206
    01ac0202ad0203000000
    01ac0202ad020400
    01ac0202ad020501016e000000000000000000000000000000000000000000000000000000000000
    00000000000000000000000000000000000000000000000000000000000000000000000000000000
    00f83f0000000000000000f168e388b5f8e43e
    01ac0202ad020600
    01ac0202ad0202070100016e00000000000000001000000000000000000000000000000000000173
    0000000000000202000000000001
    01ac0202ad02020801007f000001
    01ac0202ad0207100000000000000000000000000000000701001000000000000000000000000000
    00000000000000000100100000000000000000000000000000000000000000000101
    01ac0202ad020801010100016e000000000000000100100000000000000000000000000000000000
    0173000000000000020200000000000100016300020000000000000000000000020100016e000000
    00000000001000000000000000000000000000000000000173000000000000020200000000000100
    0163000200000000000000000000000301016b
    01ac0202ad0209ac02
    01ac0202ad020a010000
    ");
}

#[test]
fn answers_are_read_as_they_were_written_up_to_a_limit() {
    for answer in answers() {
        let bytes = encode_answer(&answer, 1 << 10).unwrap();
        let read = decode_answer(&bytes).unwrap();
        assert_eq!(format!("{read:?}"), format!("{answer:?}"));
        assert_eq!(encode_answer(&answer, bytes.len()), Some(bytes.clone()));
        assert_eq!(encode_answer(&answer, bytes.len() - 1), None);
    }
}

proptest! {
    #[test]
    fn queries_are_read_as_they_were_written(text in ".{0,20}") {
        for query in queries(&text) {
            let bytes = encode_query(&query, &Caller::Anonymous);
            prop_assert_eq!(decode_query(&bytes), Ok((query, Caller::Anonymous)));
        }
    }

    #[test]
    fn any_bytes_are_refused_or_read(
        bytes in prop::collection::vec(any::<u8>(), 0..100),
        valid: prop::sample::Index,
        at: prop::sample::Index,
        byte: u8,
    ) {
        let mut damaged = valid.get(&encoded()).to_vec();
        let at = at.index(damaged.len());
        damaged[at] = byte;
        for bytes in [&bytes, &[&[1], &bytes[..]].concat(), &damaged, &damaged[..at].to_vec()] {
            if let Ok((query, permissions)) = decode_query(bytes) {
                let again = encode_query(&query, &permissions);
                prop_assert_eq!(decode_query(&again), Ok((query, permissions)));
            }
            if let Ok(answer) = decode_answer(bytes) {
                prop_assert!(encode_answer(&answer, usize::MAX).is_some());
            }
        }
    }
}

#[test]
fn a_neighbourhood_keeps_its_encoding() {
    let around = Neighbourhood {
        services: ["a".into()].into(),
        has_callers: true,
    };
    let bytes = encode_query(&Catalog::Neighbourhood(around).into(), &Caller::Anonymous);
    insta::assert_snapshot!(hex_lines(&bytes), @"0102100101610100000000");
}
