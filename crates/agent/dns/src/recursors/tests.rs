//! Forwarding between real sockets: a client, an agent and recursors that follow a script.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use hickory_proto::op::{Message, OpCode, ResponseCode};
use hickory_proto::rr::{Name as DnsName, RData, Record, RecordType, rdata};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::task::JoinSet;
use tribune_fixtures::config;
use tribune_metrics::Registry;

use super::super::tests::{request, served, show};
use super::*;

/// Returns the answers of a recursor to a question; the flag is true for TCP.
type Script = fn(&Message, bool) -> Vec<Message>;

/// A recursor, and the questions that it received with their senders.
struct Recursor {
    address: SocketAddr,
    queries: Arc<Mutex<Vec<(Message, SocketAddr)>>>,
    _tasks: JoinSet<()>,
}

async fn recursor(script: Script) -> Recursor {
    let (tcp, udp, address) = loop {
        let tcp = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = tcp.local_addr().unwrap();
        // Another test may use the same port for UDP.
        if let Ok(udp) = UdpSocket::bind(address).await {
            break (tcp, udp, address);
        }
    };
    let queries: Arc<Mutex<Vec<(Message, SocketAddr)>>> = Arc::default();
    let seen = queries.clone();
    let mut tasks = JoinSet::new();
    tasks.spawn(async move {
        let mut packet = [0; 1_500];
        loop {
            let (length, from) = udp.recv_from(&mut packet).await.unwrap();
            let question = Message::from_vec(&packet[..length]).unwrap();
            for answer in script(&question, false) {
                udp.send_to(&answer.to_vec().unwrap(), from).await.unwrap();
            }
            seen.lock().unwrap().push((question, from));
        }
    });
    tasks.spawn(async move {
        loop {
            let (mut stream, _) = tcp.accept().await.unwrap();
            let mut question = vec![0; usize::from(stream.read_u16().await.unwrap())];
            stream.read_exact(&mut question).await.unwrap();
            for answer in script(&Message::from_vec(&question).unwrap(), true) {
                let bytes = answer.to_vec().unwrap();
                stream
                    .write_u16(u16::try_from(bytes.len()).unwrap())
                    .await
                    .unwrap();
                stream.write_all(&bytes).await.unwrap();
            }
        }
    });
    Recursor {
        address,
        queries,
        _tasks: tasks,
    }
}

fn reply(question: &Message, code: ResponseCode) -> Message {
    let mut answer = Message::error_msg(question.metadata.id, OpCode::Query, code);
    answer.metadata.recursion_desired = question.metadata.recursion_desired;
    answer.add_queries(question.queries.iter().cloned());
    answer
}

/// An answer with this number of addresses.
fn found(question: &Message, count: u8) -> Message {
    let mut answer = reply(question, ResponseCode::NoError);
    let name = question.queries[0].name().clone();
    for last in 1..=count {
        let data = RData::A(rdata::A::new(192, 0, 2, last));
        answer.add_answer(Record::from_rdata(name.clone(), 60, data));
    }
    answer
}

fn settings(servers: &[SocketAddr]) -> String {
    let servers: Vec<String> = servers.iter().map(ToString::to_string).collect();
    format!("recursors = {servers:?} dns_config {{ recursor_timeout = \"20s\" }}")
}

/// Sends a `DIG` line to an agent with these recursors, and reads the answer.
async fn dig(line: &str, settings: String) -> Message {
    let (agent, _shutdown, _task) = served(&Registry::new(), true, &settings).await;
    let (bytes, transport) = request(line);
    let answer = if transport == crate::Transport::Tcp {
        let mut stream = TcpStream::connect(agent).await.unwrap();
        stream
            .write_u16(u16::try_from(bytes.len()).unwrap())
            .await
            .unwrap();
        stream.write_all(&bytes).await.unwrap();
        let mut answer = vec![0; usize::from(stream.read_u16().await.unwrap())];
        stream.read_exact(&mut answer).await.unwrap();
        answer
    } else {
        let client = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        client.send_to(&bytes, agent).await.unwrap();
        let mut answer = vec![0; 65_535];
        let length = client.recv(&mut answer).await.unwrap();
        answer.truncate(length);
        answer
    };
    Message::from_vec(&answer).unwrap()
}

#[tokio::test]
async fn names_outside_the_domain_are_forwarded_to_a_recursor() {
    let recursor = recursor(|question, _| vec![found(question, 2)]).await;
    for line in [
        "Example.COM. A",
        "Example.COM. A +tcp",
        "Example.COM. A +bufsize=4096",
    ] {
        let answer = dig(line, settings(&[recursor.address])).await;
        assert_eq!(answer.metadata.id, 7, "{line}");
        assert!(answer.metadata.recursion_available, "{line}");
        assert_eq!(
            answer.queries[0].name().to_ascii(),
            "Example.COM.",
            "{line}"
        );
        assert_eq!(
            show(&answer.answers[1]),
            "  Example.COM. 60 IN A 192.0.2.2",
            "{line}"
        );
    }
    let local_answer = dig("n.0.node.consul. A", settings(&[recursor.address])).await;
    assert!(local_answer.metadata.recursion_available && local_answer.metadata.authoritative);
    assert_eq!(
        recursor.queries.lock().unwrap().len(),
        3,
        "our own names are not forwarded"
    );
}

#[tokio::test]
async fn questions_have_random_ids_and_ports() {
    let recursor = recursor(|question, _| vec![found(question, 1)]).await;
    let config = config(&settings(&[recursor.address]));
    let forwarder = Forwarder::new(&tribune_reporting::Outcomes::default());
    let mut ids = BTreeSet::new();
    let mut ports = BTreeSet::new();
    for _ in 0..32 {
        let request = crate::request::parse(&request("example.com. A").0).unwrap();
        let limits = crate::limits(&request, crate::Transport::Udp, &config);
        let client = std::net::Ipv4Addr::LOCALHOST.into();
        forwarder
            .answer(
                client,
                Forward {
                    request,
                    limits,
                    alias: None,
                },
                &config,
            )
            .await;
    }
    for (question, from) in recursor.queries.lock().unwrap().iter() {
        ids.insert(question.metadata.id);
        ports.insert(from.port());
    }
    assert!(ids.len() > 28 && ports.len() > 16, "{ids:?} {ports:?}");
}

#[tokio::test]
async fn the_next_recursor_is_tried_if_one_fails() {
    let refusing = recursor(|question, _| vec![reply(question, ResponseCode::ServFail)]).await;
    let good = recursor(|question, _| vec![reply(question, ResponseCode::NXDomain)]).await;
    let nobody = "127.0.0.1:9".parse().unwrap();
    let servers = [nobody, refusing.address, good.address];
    let answer = dig("nosuch.example.com. A", settings(&servers)).await;
    assert_eq!(answer.metadata.response_code, ResponseCode::NXDomain);
    let answer = dig("example.com. A", settings(&[nobody, refusing.address])).await;
    assert_eq!(answer.metadata.response_code, ResponseCode::ServFail);
    assert!(answer.metadata.recursion_available && !answer.metadata.authoritative);
}

#[tokio::test]
async fn a_recursor_without_extensions_is_asked_without_them() {
    let recursor = recursor(|question, _| match question.edns {
        Some(_) => vec![reply(question, ResponseCode::FormErr)],
        None => vec![found(question, 1)],
    })
    .await;
    let answer = dig(
        "example.com. A +bufsize=1232",
        settings(&[recursor.address]),
    )
    .await;
    assert_eq!(answer.answers.len(), 1);
}

#[tokio::test]
async fn a_silent_recursor_costs_its_time_and_no_more() {
    let silent = recursor(|_, _| Vec::new()).await;
    let good = recursor(|question, _| vec![found(question, 1)]).await;
    let settings = settings(&[silent.address, good.address]);
    // A short timeout would also apply to the second recursor.
    let time_out = async {
        while silent.queries.lock().unwrap().is_empty() {
            tokio::task::yield_now().await;
        }
        tokio::time::pause();
        tokio::time::advance(Duration::from_secs(20)).await;
        tokio::time::resume();
    };
    let (answer, ()) = tokio::join!(dig("example.com. A", settings), time_out);
    assert_eq!(answer.answers.len(), 1);
}

#[tokio::test]
async fn answers_to_other_questions_are_ignored() {
    let recursor = recursor(|question, _| {
        let mut other_id = found(question, 9);
        other_id.metadata.id = question.metadata.id.wrapping_add(1);
        let mut other_name = question.clone();
        let name = DnsName::from_ascii("example.org.").unwrap();
        other_name.queries[0].set_name(name);
        let mut other_kind = question.clone();
        other_kind.queries[0].set_query_type(RecordType::AAAA);
        let forged = [
            other_id,
            found(&other_name, 9),
            found(&other_kind, 9),
            question.clone(),
        ];
        forged.into_iter().chain([found(question, 1)]).collect()
    })
    .await;
    assert_eq!(
        dig("example.com. A", settings(&[recursor.address]))
            .await
            .answers
            .len(),
        1
    );
}

#[tokio::test]
async fn an_answer_that_was_cut_is_fetched_by_tcp() {
    let recursor = recursor(|question, by_tcp| {
        let mut answer = found(question, if by_tcp { 60 } else { 1 });
        answer.metadata.truncation = !by_tcp;
        vec![answer]
    })
    .await;
    // 60 records are a thousand bytes.
    for (line, count, is_cut) in [
        ("example.com. A +bufsize=4096", 60, false),
        ("example.com. A +tcp", 60, false),
        ("example.com. A", 1, true),
    ] {
        let answer = dig(line, settings(&[recursor.address])).await;
        assert_eq!(
            (answer.answers.len(), answer.metadata.truncation),
            (count, is_cut),
            "{line}"
        );
    }
}

#[tokio::test]
async fn a_cname_to_another_domain_includes_its_addresses() {
    let recursor = recursor(|question, _| {
        let mut answer = found(question, 0);
        let name = question.queries[0].name().clone();
        let target = DnsName::from_ascii("real.example.com.").unwrap();
        let alias = RData::CNAME(rdata::CNAME(target.clone()));
        answer.add_answer(Record::from_rdata(name, 60, alias));
        let address = RData::A(rdata::A::new(192, 0, 2, 1));
        answer.add_answer(Record::from_rdata(target, 30, address));
        vec![answer]
    })
    .await;
    let answer = dig("outside.service.consul. A", settings(&[recursor.address])).await;
    let shown: Vec<String> = answer.answers.iter().map(show).collect();
    let expected = [
        "  outside.service.consul. 0 IN CNAME host.example.com.",
        "  host.example.com. 60 IN CNAME real.example.com.",
        "  real.example.com. 30 IN A 192.0.2.1",
    ];
    assert_eq!(shown, expected);
    let nobody = settings(&["127.0.0.1:9".parse().unwrap()]);
    assert_eq!(
        dig("outside.service.consul. A", nobody).await.answers.len(),
        1
    );
}

#[tokio::test]
async fn reverse_lookups_of_unknown_addresses_are_forwarded() {
    let recursor = recursor(|question, _| vec![found(question, 1)]).await;
    dig("-x 192.0.2.1", settings(&[recursor.address])).await;
    dig("-x 127.0.0.1", settings(&[recursor.address])).await;
    let queries = recursor.queries.lock().unwrap();
    let names: Vec<_> = queries
        .iter()
        .map(|(message, _)| message.queries[0].name().to_ascii())
        .collect();
    assert_eq!(names, ["1.2.0.192.in-addr.arpa."]);
}

#[tokio::test]
async fn our_own_names_do_not_wait_for_recursors() {
    let silent = recursor(|_, _| Vec::new()).await;
    let settings = settings(&[silent.address]);
    let (agent, _shutdown, _task) = served(&Registry::new(), true, &settings).await;
    let (other, _) = request("example.com. A");
    let (local_question, _) = request("n.0.node.consul. A");
    let client = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let mut stream = TcpStream::connect(agent).await.unwrap();
    for bytes in [&other, &other, &local_question] {
        client.send_to(bytes, agent).await.unwrap();
        stream
            .write_u16(u16::try_from(bytes.len()).unwrap())
            .await
            .unwrap();
        stream.write_all(bytes).await.unwrap();
    }
    let mut answer = vec![0; 512];
    client.recv(&mut answer).await.unwrap();
    assert_eq!(Message::from_vec(&answer).unwrap().answers.len(), 1);
    let mut answer = vec![0; usize::from(stream.read_u16().await.unwrap())];
    stream.read_exact(&mut answer).await.unwrap();
    assert_eq!(Message::from_vec(&answer).unwrap().answers.len(), 1);
}

#[tokio::test]
async fn beyond_the_limit_a_question_fails_at_once() {
    let silent = recursor(|_, _| Vec::new()).await;
    let (agent, _shutdown, _task) =
        served(&Registry::new(), true, &settings(&[silent.address])).await;
    let client = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let (bytes, _) = request("example.com. A");
    let mut answer = vec![0; 512];
    // Packets may be lost where they come too quickly: so it goes on until one is refused.
    let refused = loop {
        client.send_to(&bytes, agent).await.unwrap();
        tokio::task::yield_now().await;
        if let Ok(length) = client.try_recv(&mut answer) {
            break Message::from_vec(&answer[..length]).unwrap();
        }
    };
    assert_eq!(refused.metadata.response_code, ResponseCode::ServFail);
    assert!(silent.queries.lock().unwrap().len() <= FORWARDS_MAX);
}
