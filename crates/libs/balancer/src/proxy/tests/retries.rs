//! The retries that a route asks for, and what they teach the balancer.

use std::io;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;

use hyper::http::request::Parts;
use hyper::{HeaderMap, StatusCode};

use super::peers::*;
use super::*;
use crate::proxy::router::{
    Acceptor, Backend, ClientAddress, Decision, Dispatch, Exchange, Forward, Handler, MaybePending,
    ProxyMode, RetryPolicy,
};

/// Sends all requests to one backend.
#[derive(Clone)]
struct OneRoute {
    backend: Arc<Backend>,
    retries: Arc<RetryPolicy>,
    /// Gets the failure of each request, if any, and then None at its end.
    failures: mpsc::UnboundedSender<Option<Failure>>,
}

struct ReportedExchange(mpsc::UnboundedSender<Option<Failure>>);

impl Acceptor for OneRoute {
    fn has_tls(&self) -> bool {
        false
    }

    fn tls(&self, _: &str) -> Option<Arc<rustls::ServerConfig>> {
        None
    }

    fn admit(
        self: Arc<Self>,
        _: Addresses,
        _: io::Result<Option<&rustls::ServerConnection>>,
    ) -> Option<ConnectionHandler> {
        Some(ConnectionHandler::Http(Rc::new(OneRoute::clone(&self))))
    }
}

impl Handler for OneRoute {
    fn mode(&self) -> ProxyMode {
        ProxyMode::Mesh
    }

    fn decide<'a>(
        self: Rc<Self>,
        _: &'a mut Parts,
        _: ClientAddress<'_>,
        _: Dispatch<'a>,
    ) -> MaybePending<'a> {
        let mut forward = Forward::to(self.backend.clone());
        forward.retries = Some(self.retries.clone());
        forward.exchange = Some(Rc::new(ReportedExchange(self.failures.clone())));
        MaybePending::Ready(Ok(Decision::Forward(forward)))
    }
}

impl Exchange for ReportedExchange {
    fn answer(&self, _: StatusCode, _: &mut HeaderMap, _: &str) {}

    fn fail(&self, failure: Failure) {
        let _ = self.0.send(Some(failure));
    }
}

impl Drop for ReportedExchange {
    fn drop(&mut self) {
        let _ = self.0.send(None);
    }
}

/// Without a retry, all requests go to the same instance.
fn routed(statuses: &[u64], request_timeout: Duration, behaviours: &[Behaviour]) -> World {
    routed_with_failures(statuses, request_timeout, behaviours).0
}

fn routed_with_failures(
    statuses: &[u64],
    request_timeout: Duration,
    behaviours: &[Behaviour],
) -> (World, mpsc::UnboundedReceiver<Option<Failure>>) {
    let World {
        addresses,
        _services,
        ..
    } = World::start(LoadBalancer::default(), behaviours);
    let service = "web".to_owned();
    let request_timeout = request_timeout.into();
    let settings = LoadBalancer {
        service,
        request_timeout,
        policy: crate::Policy::Hash,
        ..LoadBalancer::default()
    };
    let backend = Arc::new(Backend::new(settings, None).unwrap());
    backend.instances.set(instances(&addresses));
    let policy = RetryPolicy {
        count: 2,
        statuses: statuses.to_vec(),
        on_reset: false,
    };
    let web = backend.instances.clone();
    let (failures, reported) = mpsc::unbounded_channel();
    let acceptor = Arc::new(OneRoute {
        backend,
        retries: policy.into(),
        failures,
    });
    let rules = Rules::of_acceptor(acceptor, Limits::default(), Vec::new());
    let proxy = Proxy::start(rules, &TcpListener::bind("127.0.0.1:0").unwrap(), 1).unwrap();
    (
        World {
            proxy,
            web,
            _services,
            addresses,
        },
        reported,
    )
}

const POST: &str = "POST / HTTP/1.1\r\nHost: web\r\nContent-Length: 4\r\nConnection: close\r\n\r\n";

/// It refuses a request by its head.
fn fails(_: usize, stream: TcpStream) {
    let mut stream = BufReader::new(stream);
    read_head(&mut stream);
    send(
        &mut stream,
        "HTTP/1.1 500 X\r\nContent-Length: 0\r\nConnection: close\r\n\r\n",
    );
    let _ = io::copy(&mut stream, &mut io::sink());
}

#[test]
fn a_retry_goes_to_another_instance_with_the_whole_request() {
    for behaviours in [[fails, fails, echoes], [echoes, fails, fails]] {
        let answer = routed(&[500], Duration::ZERO, &behaviours).request(&format!("{POST}body"));
        assert!(
            answer.contains("host: web\r\n") && answer.ends_with("body"),
            "{answer}"
        );
    }
}

#[test]
fn a_request_that_may_have_been_carried_out_is_repeated_only_as_envoy_would() {
    static COUNT: AtomicU32 = AtomicU32::new(0);
    let counts: Behaviour = |number, stream| {
        COUNT.fetch_add(1, Relaxed);
        breaks_off(number, stream);
    };
    for (statuses, expected) in [(&[503][..], 1), (&[502, 503, 504], 3)] {
        let answer = routed(statuses, Duration::ZERO, &[counts]).request(&format!("{POST}body"));
        assert!(answer.starts_with("HTTP/1.1 503"), "{answer}");
        assert_eq!(COUNT.swap(0, Relaxed), expected);
    }
}

#[test]
fn the_timeout_of_a_request_ends_its_retries() {
    let (_, listener) = with_listener(LoadBalancer::default());
    let world = routed(&[502, 503, 504], Duration::from_millis(500), &[]);
    world.web.set(instances(&[listener.local_addr().unwrap()]));
    let mut client = client_with(&world, &format!("{POST}body"));
    let _instance = next_request(&listener);
    assert_eq!(status(&mut client), "504");
    listener.set_nonblocking(true).unwrap();
    listener.accept().unwrap_err();
}

#[test]
fn a_safe_request_gets_a_new_connection_however_many_idle_ones_are_closed() {
    let (world, listener) = with_listener(LoadBalancer::default());
    let get = || client_with(&world, "GET / HTTP/1.1\r\nHost: web\r\n\r\n");
    let mut pairs: Vec<_> = (0..4).map(|_| (get(), next_request(&listener).0)).collect();
    for (client, instance) in &mut pairs {
        send(instance, "HTTP/1.1 204 X\r\n\r\n");
        assert_eq!(status(client), "204");
    }
    for (_, mut instance) in pairs {
        std::thread::spawn(move || read_head(&mut instance));
    }
    let mut client = get();
    send(&mut next_request(&listener).0, "HTTP/1.1 204 X\r\n\r\n");
    assert_eq!(status(&mut client), "204");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn an_instance_that_drops_calls_is_ejected_unless_it_works_by_http1() {
    let drops_http2: Behaviour = |number, stream| {
        let mut start = [0; 3];
        if stream.peek(&mut start).is_ok() && start != *b"PRI" {
            answers(number, stream);
        }
    };
    for has_worked in [false, true] {
        let settings = quick();
        let world = World::start(settings, &[drops_http2]);
        assert!(!has_worked || world.get().contains("instance0"));
        let channel = Channel::open(&world).await;
        for _ in 0..5 {
            assert_eq!(channel.call("/ok").await, 502);
        }
        let errors = world.proxy.observer().status()[0].instances[0].errors;
        assert_eq!(errors, if has_worked { 0 } else { 5 });
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_call_is_retried_as_unavailable_if_a_sidecar_answers_503() {
    let (address, _calls) = http2_instance(&roomy()).await;
    let settings = quick();
    let empty = World::start(settings, &[]);
    let world = routed(&[14], Duration::ZERO, &[]);
    for addresses in [
        [empty.proxy.address(), address],
        [address, empty.proxy.address()],
    ] {
        let mut all = instances(&addresses);
        all[0].id = "a".into();
        all[1].id = "b".into();
        world.web.set(all);
        assert_eq!(Channel::open(&world).await.call("/ok").await, 200);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_call_that_its_instance_cancels_is_cancelled_and_blames_nobody() {
    let (address, mut calls) = http2_instance(&roomy()).await;
    let world = World::of(quick(), vec![address]);
    let (response, _body) = Channel::open(&world).await.begin("/held");
    in_time(calls.recv())
        .await
        .unwrap()
        .1
        .send_reset(h2::Reason::CANCEL);
    assert_eq!(
        in_time(response).await.unwrap_err().reason(),
        Some(h2::Reason::CANCEL)
    );

    // Neither does a protocol that it lacks.
    assert_eq!(Channel::open(&world).await.call("/ok").await, 200);
    assert!(world.get().starts_with("HTTP/1.1 502"));
    assert_eq!(world.proxy.observer().status()[0].instances[0].errors, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_refusal_does_not_prove_that_an_instance_knows_a_protocol() {
    let (address, mut calls) = http2_instance(&roomy()).await;
    let world = World::of(quick(), vec![address]);
    let channel = Channel::open(&world).await;
    let (response, _body) = channel.begin("/denied");
    let denial = hyper::Response::builder()
        .header("grpc-status", "7")
        .body(())
        .unwrap();
    in_time(calls.recv())
        .await
        .unwrap()
        .1
        .send_response(denial, true)
        .unwrap();
    in_time(response).await.unwrap();
    assert!(world.get().starts_with("HTTP/1.1 502"));
    assert_ne!(world.proxy.observer().status()[0].instances[0].errors, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_request_that_its_instance_cancels_is_not_repeated() {
    let (address, mut calls) = http2_instance(&roomy()).await;
    let world = World::of(quick(), vec![address]);
    let request = hyper::Request::get("http://web/held").header("content-type", "application/grpc");
    let mut channel = Channel::open(&world).await;
    let (response, _) = channel
        .0
        .send_request(request.body(()).unwrap(), true)
        .unwrap();
    in_time(calls.recv())
        .await
        .unwrap()
        .1
        .send_reset(h2::Reason::CANCEL);
    assert_eq!(
        in_time(response).await.unwrap_err().reason(),
        Some(h2::Reason::CANCEL)
    );
}

#[tokio::test]
async fn a_timeout_is_blamed_on_the_instance_only_if_the_client_has_kept_up() {
    const HEAD: &str = "HTTP/1.1 200 OK\r\nContent-Length: 9000000000\r\n\r\nstart";
    fn stalls(_: usize, stream: TcpStream) {
        let mut stream = BufReader::new(stream);
        read_head(&mut stream);
        send(&mut stream, HEAD);
        let _ = io::copy(&mut stream, &mut io::sink());
    }
    fn floods(_: usize, stream: TcpStream) {
        let mut stream = BufReader::new(stream);
        read_head(&mut stream);
        send(&mut stream, HEAD);
        let _ = io::copy(&mut io::repeat(0), stream.get_mut());
    }
    let cases: [(Behaviour, _); 2] = [(stalls, vec![Failure::Timeout; 2]), (floods, Vec::new())];
    for (behaviour, expected) in cases {
        let (world, mut failures) = routed_with_failures(&[], Duration::from_secs(1), &[behaviour]);
        // Neither client reads the body.
        let mut http1 = client_with(&world, "GET / HTTP/1.1\r\nHost: web\r\n\r\n");
        assert_eq!(status(&mut http1), "200");
        let mut channel = Channel::open(&world).await;
        let request = hyper::Request::get("http://web/").body(()).unwrap();
        let http2 = in_time(channel.0.send_request(request, true).unwrap().0)
            .await
            .unwrap();
        assert_eq!(http2.status(), 200);
        let mut reported = Vec::new();
        while reported
            .iter()
            .filter(|failure| Option::is_none(failure))
            .count()
            < 2
        {
            reported.push(in_time(failures.recv()).await.unwrap());
        }
        assert_eq!(Vec::from_iter(reported.into_iter().flatten()), expected);
        // The balancer waits for its clients, and that of HTTP/2 needs this thread to close.
        drop((http1, http2, channel));
        shut_down(world).await;
    }
}
