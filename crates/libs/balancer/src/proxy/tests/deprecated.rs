//! Implements the deprecated traits as a program outside Tribune would, with public items only.

#![allow(deprecated, reason = "these tests are about the deprecated items")]

use std::io::{self, Read as _, Write as _};
use std::net::{IpAddr, TcpListener};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use hyper::header::{HeaderValue, LOCATION};
use hyper::http::request::Parts;
use hyper::{HeaderMap, Response, StatusCode};
use rustls::{ServerConfig, ServerConnection};
use tokio_util::sync::CancellationToken;

use super::{World, echoes, instances};
use crate::LoadBalancer;
use crate::limits::Limits;
use crate::proxy::router::{
    Addresses, Admission, Admitted, Arrival, Backend, Choice, Direction, Director, Dispatch,
    Exchange, Forwarding, Router, Session,
};
use crate::proxy::{Proxy, Refusal, Rules};

/// The trait through which a program decides about its traffic.
#[derive(Clone, Copy, PartialEq)]
enum Style {
    TcpSession,
    HttpSession { names_client: bool },
    Director,
}

#[derive(Clone)]
struct Program {
    style: Style,
    backend: Arc<Backend>,
    statuses: StatusLog,
    revocation: CancellationToken,
}

/// Records the status of each response that an exchange is told about.
#[derive(Clone, Default)]
struct StatusLog(Arc<Mutex<Vec<u16>>>);

impl Exchange for StatusLog {
    fn answer(&self, status: StatusCode, _: &mut HeaderMap, _: &str) {
        self.0.lock().unwrap().push(status.as_u16());
    }
}

impl Router for Program {
    fn has_tls(&self) -> bool {
        false
    }

    fn tls(&self, _: &str) -> Option<Arc<ServerConfig>> {
        None
    }

    fn admit(
        self: Arc<Self>,
        _: Addresses,
        _: io::Result<Option<&ServerConnection>>,
    ) -> Option<Rc<dyn Session>> {
        Some(Rc::new(Program::clone(&self)))
    }
}

impl Admission for Program {
    fn admit(self: Arc<Self>, arrival: Arrival) -> Pin<Box<dyn Future<Output = Option<Admitted>>>> {
        let session = Rc::new(Program::clone(&self));
        let admitted = Admitted::plain(arrival.socket, arrival.addresses, session);
        Box::pin(std::future::ready(Some(admitted)))
    }
}

impl Session for Program {
    fn is_http(&self) -> bool {
        self.style != Style::TcpSession
    }

    fn names_client(&self) -> bool {
        self.style == Style::HttpSession { names_client: true }
    }

    fn route(self: Rc<Self>, head: Option<&mut Parts>, _: IpAddr) -> Result<Choice, Refusal> {
        if head.is_some_and(|head| head.uri.path() == "/secret") {
            return Err(Refusal::new(StatusCode::FORBIDDEN, "denied"));
        }
        Ok(Choice {
            backend: self.backend.clone(),
            key: 0,
            exchange: Rc::new(self.statuses.clone()),
            retries: None,
        })
    }

    fn revoked(&self) -> Pin<Box<dyn Future<Output = ()> + '_>> {
        Box::pin(self.revocation.cancelled())
    }

    fn director(self: Rc<Self>) -> Option<Rc<dyn Director>> {
        if self.style != Style::Director {
            return None;
        }
        Some(self)
    }
}

impl Director for Program {
    fn inspect(&self, head: &mut Parts) {
        head.headers.insert("x-inspected", HeaderValue::from(1));
    }

    fn direct<'a>(
        self: Rc<Self>,
        head: &'a mut Parts,
        _: IpAddr,
        dispatch: Dispatch<'a>,
    ) -> Direction<'a> {
        dispatch.watch(Rc::new(self.statuses.clone()));
        let forwarding = Forwarding::to(self.backend.clone());
        match head.uri.path() {
            "/moved" => {
                let response = Response::builder()
                    .status(StatusCode::FOUND)
                    .header(LOCATION, "/new");
                let response = response.body(Bytes::new()).unwrap();
                Direction::Now(Err(Refusal::of_response(response)))
            }
            "/later" => Direction::Later(Box::pin(async move {
                tokio::task::yield_now().await;
                Ok(forwarding)
            })),
            _ => Direction::Now(Ok(forwarding)),
        }
    }

    fn observe(self: Rc<Self>, _: &mut Parts) -> Option<Rc<dyn Exchange>> {
        Some(Rc::new(self.statuses.clone()))
    }
}

/// Starts a balancer in front of an instance that echoes each request.
fn start(style: Style) -> (World, Arc<Program>) {
    let world = World::start(LoadBalancer::default(), &[echoes]);
    let settings = LoadBalancer {
        service: "web".to_owned(),
        ..LoadBalancer::default()
    };
    let backend = Backend::new(settings, None).unwrap();
    backend.instances.set(instances(&world.addresses));
    let program = Arc::new(Program {
        style,
        backend: Arc::new(backend),
        statuses: StatusLog::default(),
        revocation: CancellationToken::new(),
    });
    let rules = if style == Style::Director {
        Rules::of_admission(program.clone(), LoadBalancer::default())
    } else {
        Rules::of_router(program.clone(), Limits::default(), Vec::new())
    };
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let proxy = Proxy::start(rules, &listener, 1).unwrap();
    (World { proxy, ..world }, program)
}

/// Sends a request with `Max-Forwards: 0`, and returns the response in lower case.
fn send(world: &World, method: &str, path: &str) -> String {
    let headers = "Host: web\r\nMax-Forwards: 0\r\nConnection: close\r\n";
    let request = format!("{method} {path} HTTP/1.1\r\n{headers}\r\n");
    world.request(&request).to_lowercase()
}

#[test]
fn a_session_routes_requests_without_via_and_max_forwards() {
    for names_client in [false, true] {
        let (world, program) = start(Style::HttpSession { names_client });
        let echo = send(&world, "OPTIONS", "/");
        assert!(echo.contains("options / http/1.1"), "{echo}");
        assert!(!echo.contains("via:"), "{echo}");
        assert_eq!(echo.contains("x-forwarded-for:"), names_client, "{echo}");

        let denial = send(&world, "GET", "/secret");
        assert!(denial.starts_with("http/1.1 403"), "{denial}");
        assert!(denial.ends_with("denied\n"), "{denial}");
        assert_eq!(*program.statuses.0.lock().unwrap(), [200]);
    }
}

#[test]
fn a_session_routes_a_tcp_connection_and_can_revoke_it() {
    let (world, program) = start(Style::TcpSession);
    let mut stream = world.connect();
    stream.write_all(b"not HTTP\r\n\r\n").unwrap();
    let mut start = [0; 12];
    stream.read_exact(&mut start).unwrap();
    assert_eq!(&start, b"HTTP/1.1 200");
    assert_eq!(*program.statuses.0.lock().unwrap(), [200]);

    program.revocation.cancel();
    stream.read_to_end(&mut Vec::new()).unwrap();
}

#[test]
fn a_director_forwards_waits_redirects_and_observes() {
    let (world, program) = start(Style::Director);
    for path in ["/", "/later"] {
        let echo = send(&world, "GET", path);
        for header in ["via:", "x-forwarded-for:", "x-inspected: 1"] {
            assert!(echo.contains(header), "{echo}");
        }
    }
    let redirect = send(&world, "GET", "/moved");
    assert!(redirect.starts_with("http/1.1 302"), "{redirect}");
    assert!(redirect.contains("location: /new"), "{redirect}");

    let last_hop = send(&world, "OPTIONS", "/");
    assert!(last_hop.ends_with("\r\n\r\n"), "{last_hop}");
    assert!(!last_hop.contains("options /"), "{last_hop}");
    assert_eq!(*program.statuses.0.lock().unwrap(), [200, 200, 302, 200]);
}
