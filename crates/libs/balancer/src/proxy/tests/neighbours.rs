//! A client that behaves well is never affected by another. The calls pass two balancers, as they
//! pass two sidecars, so that they share connections.

use bytes::Bytes;
use h2::{Reason, RecvStream, SendStream};
use hyper::Response;

use super::peers::*;
use super::*;
use crate::selection::hash_of;

struct Chain {
    outer: World,
    _inner: World,
    calls: mpsc::UnboundedReceiver<Call>,
}

impl Chain {
    async fn start(instance: &h2::server::Builder) -> Chain {
        let settings = LoadBalancer {
            max_requests: u32::MAX,
            drain_timeout: Duration::ZERO.into(),
            ..with_limits(Limits {
                stream_window_bytes: 65_535,
                ..Limits::default()
            })
        };
        let (address, calls) = http2_instance(instance).await;
        let inner = World::of(settings.clone(), vec![address]);
        Chain {
            outer: World::of(settings, vec![inner.proxy.address()]),
            _inner: inner,
            calls,
        }
    }

    async fn next_call(&mut self) -> Call {
        in_time(self.calls.recv()).await.unwrap()
    }
}

/// What a client or its instance does to one call.
#[derive(Clone, Copy, Debug)]
enum Nuisance {
    UnreadUpload,
    UnreadDownload,
    SmallMessagesUp,
    SmallMessagesDown,
    EmptyFrames,
    Cancellations,
    LongMetadata,
    LongTrailers,
}

/// The ends of a call that are kept open, and the bytes that the reading one must still get.
struct Paused {
    reader: RecvStream,
    writer: SendStream<Bytes>,
    bytes: usize,
    _rest: Box<dyn Send>,
}

impl Nuisance {
    const ALL: [Nuisance; 8] = [
        Nuisance::UnreadUpload,
        Nuisance::UnreadDownload,
        Nuisance::SmallMessagesUp,
        Nuisance::SmallMessagesDown,
        Nuisance::EmptyFrames,
        Nuisance::Cancellations,
        Nuisance::LongMetadata,
        Nuisance::LongTrailers,
    ];

    async fn play(self, chain: &mut Chain, channel: &Channel) -> Option<Paused> {
        let long = "x".repeat(300 << 10);
        match self {
            Nuisance::Cancellations => {
                let calls: Vec<_> = (0..100).map(|_| channel.begin("/ok")).collect();
                tokio::task::yield_now().await;
                calls
                    .into_iter()
                    .for_each(|(_, mut body)| body.send_reset(Reason::CANCEL));
                return None;
            }
            Nuisance::LongMetadata => {
                let (response, _body) = channel.begin_with("/ok", ("x-long", &long));
                assert_eq!(in_time(response).await.unwrap().status(), 431);
                return None;
            }
            _ => {}
        }
        let (response, upload) = channel.begin("/held");
        let (request, mut respond) = chain.next_call().await;
        let mut download = respond.send_response(Response::new(()), false).unwrap();
        let response = in_time(response).await.unwrap().into_body();
        let request = request.into_body();
        let (count, length) = match self {
            Nuisance::UnreadUpload | Nuisance::UnreadDownload => (1, 2 << 20),
            Nuisance::SmallMessagesUp | Nuisance::SmallMessagesDown => (8000, 26),
            Nuisance::EmptyFrames => (300, 0),
            _ => {
                let trailers = [("x-long".parse().unwrap(), long.parse().unwrap())];
                download
                    .send_trailers(trailers.into_iter().collect())
                    .unwrap();
                let (_, trailers) = in_time(read_all(response)).await.unwrap();
                assert_eq!(trailers.unwrap()["grpc-status"], "14");
                return None;
            }
        };
        let (reader, mut writer, rest) = match self {
            Nuisance::UnreadUpload | Nuisance::SmallMessagesUp => {
                (request, upload, (response, download))
            }
            _ => (response, download, (request, upload)),
        };
        (0..count).for_each(|_| writer.send_data(vec![0; length].into(), false).unwrap());
        Some(Paused {
            reader,
            writer,
            bytes: count * length,
            _rest: Box::new(rest),
        })
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn calls_go_on_whatever_others_do_and_paused_ones_lose_nothing() {
    let seed = std::env::var("SEED").map_or_else(|_| random(), |seed| seed.parse().unwrap());
    println!("SEED={seed}");
    let mut chain = Chain::start(&roomy()).await;
    let channels = [
        Channel::open(&chain.outer).await,
        Channel::open(&chain.outer).await,
    ];
    let (_, mut bystander) = channels[0].begin("/held");
    let (watched, _respond) = chain.next_call().await;
    let mut script: Vec<_> = [Nuisance::ALL; 2]
        .concat()
        .into_iter()
        .enumerate()
        .collect();
    script.sort_by_key(|(number, _)| hash_of(&number.to_be_bytes(), seed));
    let mut paused = Vec::new();
    for (number, nuisance) in script {
        paused.extend(
            nuisance
                .play(&mut chain, &channels[number / Nuisance::ALL.len()])
                .await,
        );
        for channel in &channels {
            assert_eq!(channel.call("/ok").await, 200, "after {nuisance:?}");
        }
    }
    bystander.send_data("end".into(), true).unwrap();
    assert_eq!(in_time(read_all(watched.into_body())).await.unwrap().0, 3);
    for Paused {
        reader,
        mut writer,
        bytes,
        _rest,
    } in paused
    {
        writer.send_data(Bytes::new(), true).unwrap();
        assert_eq!(in_time(read_all(reader)).await.unwrap().0, bytes);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_thousand_streams_reach_an_instance_that_allows_thirty_on_a_connection() {
    let mut chain = Chain::start(roomy().max_concurrent_streams(30)).await;
    let channel = Channel::open(&chain.outer).await;
    let _open: Vec<_> = (0..1000).map(|_| channel.begin("/held")).collect();
    let mut arrived = Vec::new();
    while arrived.len() < 1000 {
        arrived.push(chain.next_call().await);
    }
    assert_eq!(channel.call("/ok").await, 200);
}

/// With the default windows of HTTP/2, one stream can use all of its connection's.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn new_calls_avoid_a_connection_whose_window_is_used_up() {
    let mut chain = Chain::start(&h2::server::Builder::new()).await;
    let channel = Channel::open(&chain.outer).await;
    let _paused = Nuisance::UnreadUpload.play(&mut chain, &channel).await;
    // Calls that come before the balancer has noticed the pause are stuck with it.
    let mut calls = futures_util::stream::FuturesUnordered::new();
    let mut ticks = tokio::time::interval(Duration::from_millis(100));
    ticks.reset();
    let status = loop {
        tokio::select! {
            _ = ticks.tick() => calls.push(channel.call("/ok")),
            Some(status) = futures_util::StreamExt::next(&mut calls) => break status,
        }
    };
    assert_eq!(status, 200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn an_instance_gets_no_head_that_it_would_end_the_connection_for() {
    let mut chain = Chain::start(roomy().max_header_list_size(4096)).await;
    let channel = Channel::open(&chain.outer).await;
    let (_response, mut bystander) = channel.begin("/held");
    let (watched, _respond) = chain.next_call().await;
    let (response, _body) = channel.begin_with("/ok", ("x-long", &"x".repeat(20_000)));
    assert_eq!(in_time(response).await.unwrap().status(), 431);
    bystander.send_data("end".into(), true).unwrap();
    assert_eq!(in_time(read_all(watched.into_body())).await.unwrap().0, 3);
}

#[test]
fn no_head_is_passed_on_that_h2_or_a_map_cannot_take() {
    let mut head = hyper::HeaderMap::new();
    head.insert("content-length", "000000000000000000005".parse().unwrap());
    crate::proxy::head::headers::prepare_for_http2(&mut head);
    assert_eq!(head["content-length"], "5");
    (0..10_000).for_each(|_| _ = head.append("a", "".parse().unwrap()));
    assert!(crate::proxy::http2::is_too_large(&head, 8 << 20));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn trailers_beyond_the_limit_of_an_instance_never_reach_it() {
    let (address, mut calls) = http2_instance(roomy().max_header_list_size(8 << 10)).await;
    let world = World::of(quick(), vec![address]);
    let channel = Channel::open(&world).await;
    let (response, mut body) = channel.begin("/held");
    let (request, _respond) = in_time(calls.recv()).await.unwrap();
    let field = (
        "x-long".parse().unwrap(),
        "x".repeat(12 << 10).parse().unwrap(),
    );
    body.send_trailers(hyper::HeaderMap::from_iter([field]))
        .unwrap();
    let error = in_time(read_all(request.into_body())).await.unwrap_err();
    assert!(error.is_reset() && error.is_remote(), "{error}");
    assert_eq!(in_time(response).await.unwrap().status(), 400);
}
