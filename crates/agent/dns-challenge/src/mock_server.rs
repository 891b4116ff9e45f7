//! A DNS server for tests on a loopback port. It uses hickory-proto, and so checks this crate's
//! messages with an independent implementation.

use std::net::SocketAddr;

use hickory_proto::op::{Message, ResponseCode};
use hickory_proto::rr::rdata::{CNAME, NS, SOA, TXT};
use hickory_proto::rr::{Name, RData, Record};
use tokio::net::UdpSocket;
use tokio::task::JoinSet;

pub(crate) struct MockServer {
    pub address: SocketAddr,
    _task: JoinSet<()>,
}

impl MockServer {
    /// Serves the records, each written as for [`record`]. Without any, it refuses every request.
    pub async fn start(lines: &[&str]) -> MockServer {
        let records: Vec<Record> = lines.iter().copied().map(record).collect();
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let address = socket.local_addr().unwrap();
        let mut task = JoinSet::new();
        task.spawn(async move {
            let mut packet = [0; 512];
            loop {
                let (length, client) = socket.recv_from(&mut packet).await.unwrap();
                let request = Message::from_vec(&packet[..length]).unwrap();
                let response = respond(&records, &request).to_vec().unwrap();
                socket.send_to(&response, client).await.unwrap();
            }
        });
        MockServer {
            address,
            _task: task,
        }
    }
}

fn respond(records: &[Record], request: &Message) -> Message {
    let mut response = Message::response(request.metadata.id, request.metadata.op_code);
    let query = &request.queries[0];
    response.add_query(query.clone());
    if records.is_empty() {
        response.metadata.response_code = ResponseCode::Refused;
        return response;
    }
    response.metadata.authoritative = true;
    let exists = records.iter().any(|record| record.name == *query.name());
    let owner = if exists {
        query.name().clone()
    } else {
        query.name().clone().into_wildcard()
    };
    for record in records {
        if record.name == owner && record.record_type() == query.query_type() {
            let data = record.data.clone();
            response.add_answer(Record::from_rdata(query.name().clone(), 10, data));
        }
    }
    response
}

/// Parses a line such as `a.test CNAME b.test`.
pub(crate) fn record(line: &str) -> Record {
    let name = |text: &str| Name::from_ascii(format!("{text}.")).unwrap();
    let words: Vec<&str> = line.split(' ').collect();
    let data = match words[1] {
        "A" => RData::A(words[2].parse().unwrap()),
        "AAAA" => RData::AAAA(words[2].parse().unwrap()),
        "CNAME" => RData::CNAME(CNAME(name(words[2]))),
        "NS" => RData::NS(NS(name(words[2]))),
        "SOA" => RData::SOA(SOA::new(name("ns.test"), name("ops.test"), 1, 1, 1, 1, 1)),
        "TXT" => {
            let strings = words[2..].iter().map(|word| word.as_bytes());
            RData::TXT(TXT::try_new(strings).unwrap())
        }
        other => panic!("{other} is not supported"),
    };
    Record::from_rdata(name(words[0]), 10, data)
}
