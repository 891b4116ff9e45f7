//! Tests of the requests to servers: by hand, and with random events against simple rules.

use std::net::Ipv4Addr;

use proptest::prelude::*;

use super::watch::{GONE_AFTER, SILENT_AFTER, SLOW_AFTER, UNFINISHED_FIRST};
use super::*;

const SERVER_WAIT: Duration = Duration::from_secs(7);

type Requests = ServerRequests<u32>;

fn seconds(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

fn server(number: u8) -> SocketAddr {
    (Ipv4Addr::new(10, 0, 0, number), 8300).into()
}

fn requests(servers: u8) -> Requests {
    let mut requests = ServerRequests::new(SERVER_WAIT, [1; 32]);
    requests.set_servers(
        seconds(1),
        (1..=servers).map(server).collect(),
        &BTreeSet::new(),
    );
    requests
}

/// Opens the connection that is due.
fn connect(requests: &mut Requests, now: Duration) -> (ConnectionId, SocketAddr) {
    requests.tick(now);
    let effects = requests.take_effects();
    let dialled = effects.into_iter().find_map(|effect| match effect {
        ServerEffect::Connect(connection, address) => Some((connection, address)),
        _ => None,
    });
    let (connection, address) = dialled.expect("a server to dial");
    requests.connected(now, connection);
    (connection, address)
}

/// The numbers of the requests sent on a connection.
fn sent(effects: &[ServerEffect<u32>], to: ConnectionId) -> Vec<u64> {
    let sent = effects.iter().filter_map(|effect| match effect {
        ServerEffect::Send(connection, request) if *connection == to => Some(request.number),
        _ => None,
    });
    sent.collect()
}

fn failed(effects: Vec<ServerEffect<u32>>) -> Vec<(u32, Failure)> {
    let failed = effects.into_iter().filter_map(|effect| match effect {
        ServerEffect::Fail(caller, failure) => Some((caller, failure)),
        _ => None,
    });
    failed.collect()
}

/// Answers the questions for the status until the agent dials a server.
fn until_dialled(requests: &mut Requests, now: &mut Duration, has_leader: bool) -> ConnectionId {
    loop {
        let effects = requests.take_effects();
        let is_idle = effects.is_empty();
        for effect in effects {
            match effect {
                ServerEffect::Connect(connection, _) => return connection,
                ServerEffect::AskStatus(_, number) => {
                    requests.answered_status(*now, number, has_leader);
                }
                _ => {}
            }
        }
        if !is_idle {
            continue;
        }
        *now = requests.next_deadline().expect("more to do").max(*now);
        requests.tick(*now);
    }
}

#[test]
fn identical_waiting_queries_share_a_request_until_the_last_caller_leaves() {
    let mut requests = requests(1);
    let now = seconds(1);
    let (connection, _) = connect(&mut requests, now);
    requests.take_effects();
    let mut begin = |body: &'static str, caller| {
        requests.begin(
            now,
            RequestKind::Wait,
            Bytes::from_static(body.as_bytes()),
            caller,
        )
    };
    let tickets = [begin("web", 1), begin("web", 2), begin("db", 3)];
    let effects = requests.take_effects();
    assert_eq!(sent(&effects, connection).len(), 2, "{effects:?}");
    requests.leave(tickets[0]);
    assert_eq!(requests.take_effects(), []);
    let answered = requests
        .answered(connection, tickets[1].number)
        .expect("it waits");
    assert_eq!(answered.callers, [2]);
    requests.leave(tickets[2]);
    let cancelled = ServerEffect::Cancel(connection, tickets[2].number);
    assert_eq!(requests.take_effects(), [cancelled]);
    assert_eq!(requests.bytes(), 0);
}

#[test]
fn requests_go_on_at_another_server_when_theirs_ends() {
    let mut requests = requests(3);
    let (first, address) = connect(&mut requests, seconds(1));
    let wait = requests.begin(seconds(1), RequestKind::Wait, "wait".into(), 1);
    let write = requests.begin(seconds(1), RequestKind::Write, "write".into(), 2);
    requests.take_effects();
    requests.closed(seconds(2), first);
    let (second, other) = connect(&mut requests, seconds(2));
    assert_ne!(address, other);
    assert_eq!(
        sent(&requests.take_effects(), second),
        [wait.number, write.number]
    );
    assert!(
        requests.answered(first, write.number).is_none(),
        "the answer comes too late"
    );
    let answered = requests.answered(second, write.number).expect("an answer");
    assert!(answered.callers == [2] && answered.is_uncertain);
}

#[test]
fn no_request_stays_with_a_server_of_another_cluster() {
    let mut requests = requests(1);
    let (first, foreign) = connect(&mut requests, seconds(1));
    let write = requests.begin(seconds(1), RequestKind::Write, "write".into(), 1);
    // The write is still at the first server when a second one gets the others.
    requests.set_servers(seconds(2), [server(2)].into(), &BTreeSet::new());
    let (second, own_server) = connect(&mut requests, seconds(2));
    requests.take_effects();
    let foreign = BTreeSet::from([foreign]);
    requests.set_servers(seconds(3), [own_server].into(), &foreign);
    assert_eq!(requests.take_effects(), [ServerEffect::Close(first)]);
    assert!(
        requests.answered(first, write.number).is_none(),
        "it was written elsewhere"
    );
    // No server of the cluster answers.
    requests.set_servers(seconds(3), BTreeSet::new(), &[own_server].into());
    assert_eq!(requests.take_effects(), [ServerEffect::Close(second)]);
    assert!(!requests.is_connected());
    requests.begin(seconds(3), RequestKind::Write, "other".into(), 2);
    assert_eq!(requests.take_effects(), [], "it waits");
    requests.set_servers(seconds(4), [server(3)].into(), &foreign);
    let (third, _) = connect(&mut requests, seconds(4));
    assert_eq!(sent(&requests.take_effects(), third).len(), 2);
}

#[test]
fn a_write_says_which_others_need_no_answer() {
    let mut requests = requests(1);
    let (connection, _) = connect(&mut requests, seconds(1));
    requests.take_effects();
    let first = requests
        .begin(seconds(1), RequestKind::Write, "a".into(), 1)
        .number;
    requests.begin(seconds(1), RequestKind::Write, "b".into(), 2);
    requests.answered(connection, first);
    let third = requests
        .begin(seconds(1), RequestKind::Write, "c".into(), 3)
        .number;
    let answered = requests
        .take_effects()
        .into_iter()
        .filter_map(|effect| match effect {
            ServerEffect::Send(_, request) => Some(request.answered),
            _ => None,
        });
    assert_eq!(
        answered.collect::<Vec<_>>(),
        [first - 1, first - 1, third - 2]
    );
}

#[test]
fn without_servers_requests_fail_in_time_and_stale_reads_at_once() {
    let mut requests = requests(2);
    requests.begin(seconds(1), RequestKind::Read, "read".into(), 1);
    requests.begin(seconds(1), RequestKind::Stale, "stale".into(), 2);
    requests.begin(seconds(1), RequestKind::Wait, "wait".into(), 3);
    for attempt in 1..=2 {
        let failed = failed(requests.take_effects());
        assert!(
            failed.is_empty(),
            "not before all servers have failed: {failed:?}"
        );
        requests.closed(seconds(1), ConnectionId(attempt));
    }
    assert_eq!(failed(requests.take_effects()), [(2, Failure::Unreachable)]);
    requests.begin(seconds(2), RequestKind::Stale, "stale".into(), 4);
    assert_eq!(failed(requests.take_effects()), [(4, Failure::Unreachable)]);
    requests.tick(seconds(1) + SERVER_WAIT - Duration::from_millis(1));
    assert_eq!(failed(requests.take_effects()), []);
    requests.tick(seconds(1) + SERVER_WAIT);
    assert_eq!(failed(requests.take_effects()), [(1, Failure::Unreachable)]);
    assert_eq!(requests.bytes(), "wait".len(), "a waiting query goes on");
}

/// Answers the questions for the status until then; the server has a leader.
fn run_until(requests: &mut Requests, until: Duration) -> Vec<ServerEffect<u32>> {
    let mut all = Vec::new();
    let mut now = seconds(1);
    loop {
        let effects = requests.take_effects();
        let is_idle = effects.is_empty();
        for effect in effects {
            match effect {
                ServerEffect::AskStatus(_, number) => requests.answered_status(now, number, true),
                effect => all.push(effect),
            }
        }
        if !is_idle {
            continue;
        }
        now = requests.next_deadline().expect("more to do").max(now);
        if now > until {
            return all;
        }
        requests.tick(now);
    }
}

#[test]
fn the_requests_of_a_silent_server_go_to_another_one_too() {
    let mut requests = requests(2);
    let (first, address) = connect(&mut requests, seconds(1));
    let [ServerEffect::AskStatus(_, number)] = requests.take_effects()[..] else {
        panic!()
    };
    requests.answered_status(seconds(1), number, true);
    let read = requests
        .begin(seconds(2), RequestKind::Read, "read".into(), 1)
        .number;
    let write = requests
        .begin(seconds(2), RequestKind::Write, "write".into(), 2)
        .number;
    let login = requests
        .begin(seconds(2), RequestKind::Once, "login".into(), 3)
        .number;
    requests.take_effects();
    assert_eq!(requests.next_deadline(), Some(seconds(2) + SLOW_AFTER));
    requests.tick(seconds(2) + SLOW_AFTER);
    assert!(matches!(
        requests.take_effects()[..],
        [ServerEffect::AskStatus(..)]
    ));
    let silent_at = seconds(2) + SLOW_AFTER + SILENT_AFTER;
    assert_eq!(requests.next_deadline(), Some(silent_at));
    requests.tick(silent_at);
    let effects = requests.take_effects();
    let [ServerEffect::Connect(second, other)] = effects[..] else {
        panic!("{effects:?}")
    };
    assert_ne!(address, other);
    requests.connected(silent_at, second);
    assert_eq!(sent(&requests.take_effects(), second), [read, write]);

    assert!(
        !requests
            .answered(first, login)
            .expect("an answer")
            .is_uncertain
    );

    // The first answer counts, whoever gives it.
    assert!(
        requests
            .answered(first, read)
            .expect("an answer")
            .is_uncertain
    );
    assert_eq!(
        requests.take_effects(),
        [ServerEffect::Cancel(second, read)]
    );
    assert!(
        requests.refused(first, write).is_none(),
        "another server works on it"
    );
    assert_eq!(requests.take_effects(), [ServerEffect::Close(first)]);
    assert!(
        requests
            .refused(second, write)
            .expect("an answer")
            .is_uncertain
    );
}

#[test]
fn a_write_is_certainly_not_applied_only_once_both_servers_have_declined_it() {
    for is_lost in [false, true] {
        let mut requests = requests(2);
        let mut now = seconds(1);
        let (first, _) = connect(&mut requests, now);
        requests.begin(now, RequestKind::Write, Bytes::new(), 1);
        let second = until_dialled(&mut requests, &mut now, true);
        requests.connected(now, second);
        let [write] = sent(&requests.take_effects(), second)[..] else {
            panic!()
        };
        if is_lost {
            requests.closed(now, first)
        } else {
            assert!(requests.declined(first, write).is_none())
        }
        assert_eq!(
            requests
                .declined(second, write)
                .expect("an answer")
                .is_uncertain,
            is_lost
        );
    }
}

#[test]
fn the_only_server_is_given_up_after_a_longer_silence() {
    let mut requests = requests(1);
    let (only, _) = connect(&mut requests, seconds(1));
    assert!(matches!(
        requests.take_effects()[..],
        [ServerEffect::AskStatus(..)]
    ));
    requests.tick(seconds(1) + SILENT_AFTER);
    assert_eq!(requests.take_effects(), []);
    requests.tick(seconds(1) + GONE_AFTER);
    let effects = requests.take_effects();
    assert!(matches!(effects[..], [ServerEffect::Close(closed), ..] if closed == only));
}

#[test]
fn a_server_that_answers_but_finishes_nothing_is_helped_by_others() {
    let mut requests = requests(3);
    let (first, _) = connect(&mut requests, seconds(1));
    let write = requests
        .begin(seconds(1), RequestKind::Write, "write".into(), 1)
        .number;
    let undone_at = seconds(1) + UNFINISHED_FIRST;
    let mut effects = run_until(&mut requests, undone_at);
    let Some(ServerEffect::Connect(second, _)) = effects.pop() else {
        panic!("{effects:?}")
    };
    requests.connected(undone_at, second);
    let effects = requests.take_effects();
    assert_eq!(sent(&effects, second), [write]);
    assert!(!effects.contains(&ServerEffect::Close(first)));
    assert!(requests.answered(first, write).is_some());
}

#[test]
fn help_comes_as_soon_each_time_if_it_helped_before() {
    let mut requests = requests(3);
    connect(&mut requests, seconds(1));
    let mut now = seconds(1);
    for caller in 1..=6 {
        now += UNFINISHED_FIRST;
        let began_at = now;
        let write = requests
            .begin(now, RequestKind::Write, "write".into(), caller)
            .number;
        let other = until_dialled(&mut requests, &mut now, true);
        assert_eq!(now, began_at + UNFINISHED_FIRST, "write {caller}");
        requests.connected(now, other);
        assert!(requests.answered(other, write).is_some());
    }
}

#[test]
fn a_server_that_does_not_accept_a_connection_is_given_up_soon() {
    let mut requests = requests(2);
    let [ServerEffect::Connect(first, address)] = requests.take_effects()[..] else {
        panic!()
    };
    let until = requests.next_deadline().expect("a deadline");
    assert_eq!(until, seconds(2));
    requests.tick(until);
    let effects = requests.take_effects();
    assert_eq!(effects[0], ServerEffect::Close(first));
    assert!(matches!(effects[1], ServerEffect::Connect(_, other) if other != address));
}

#[test]
fn without_any_leader_a_request_fails_after_the_time_for_one() {
    let mut requests = requests(3);
    let mut now = seconds(1);
    connect(&mut requests, now);
    requests.begin(now, RequestKind::Write, "write".into(), 1);
    let failed_at = loop {
        let effects = requests.take_effects();
        let is_idle = effects.is_empty();
        let mut has_failed = false;
        for effect in effects {
            match effect {
                ServerEffect::Connect(connection, _) => requests.connected(now, connection),
                ServerEffect::AskStatus(_, number) => requests.answered_status(now, number, false),
                ServerEffect::Fail(..) => has_failed = true,
                _ => {}
            }
        }
        if has_failed {
            break now;
        }
        if !is_idle {
            continue;
        }
        now = requests.next_deadline().expect("more to do").max(now);
        requests.tick(now);
    };
    let waited = failed_at - seconds(1);
    assert!(
        waited >= SERVER_WAIT && waited <= SERVER_WAIT + seconds(1),
        "{waited:?}"
    );
}

#[test]
fn an_agent_moves_from_time_to_time_without_losing_a_request() {
    let mut requests = requests(3);
    let (first, _) = connect(&mut requests, seconds(1));
    let wait = requests
        .begin(seconds(1), RequestKind::Wait, "wait".into(), 1)
        .number;
    let mut now = seconds(1);
    let second = until_dialled(&mut requests, &mut now, true);
    assert!(now > seconds(60), "{now:?}");
    let write = requests
        .begin(now, RequestKind::Write, "write".into(), 2)
        .number;
    assert_eq!(sent(&requests.take_effects(), first), [write]);
    requests.connected(now, second);
    let effects = requests.take_effects();
    assert_eq!(
        sent(&effects, second),
        [wait],
        "only the waiting query moves"
    );
    assert!(!effects.contains(&ServerEffect::Close(first)));
    assert!(
        !requests
            .answered(first, write)
            .expect("an answer")
            .is_uncertain
    );
    assert_eq!(requests.take_effects(), [ServerEffect::Close(first)]);
}

#[test]
fn requests_leave_a_server_without_a_leader() {
    let mut requests = requests(3);
    let mut now = seconds(1);
    connect(&mut requests, now);
    let write = requests
        .begin(now, RequestKind::Write, "write".into(), 1)
        .number;
    let second = until_dialled(&mut requests, &mut now, false);
    assert!(
        now < seconds(1) + SERVER_WAIT / 2,
        "before the server gives up: {now:?}"
    );
    requests.connected(now, second);
    assert_eq!(sent(&requests.take_effects(), second), [write]);
    let answered = requests.answered(second, write).expect("an answer");
    assert!(answered.is_uncertain);
    for _ in 0..8 {
        let next = until_dialled(&mut requests, &mut now, false);
        requests.connected(now, next);
    }
    let before = now;
    until_dialled(&mut requests, &mut now, false);
    assert!(
        now - before >= seconds(60),
        "without any leader, it seldom changes its server"
    );
}

#[test]
fn a_long_answer_may_arrive_slowly() {
    let mut requests = requests(1);
    let (connection, _) = connect(&mut requests, seconds(1));
    let read = requests.begin(seconds(1), RequestKind::Read, "read".into(), 1);
    requests.take_effects();
    for second in 2..100 {
        requests.received(seconds(second), connection);
        assert!(requests.received_part(seconds(second), connection, read.number));
        requests.tick(seconds(second));
        assert_eq!(requests.take_effects(), []);
    }
    requests.leave(read);
    assert!(!requests.received_part(seconds(100), connection, read.number));
}

/// A random event.
#[derive(Clone, Debug)]
enum Event {
    Begin(u8, u8),
    Leave(usize),
    /// The server answers the request at this position.
    Answer(usize),
    Connected,
    Closed(usize),
    Wait(u16),
}

fn event() -> impl Strategy<Value = Event> {
    prop_oneof![
        4 => (0..5_u8, 0..3_u8).prop_map(|(kind, body)| Event::Begin(kind, body)),
        1 => any::<usize>().prop_map(Event::Leave),
        3 => any::<usize>().prop_map(Event::Answer),
        2 => Just(Event::Connected),
        1 => any::<usize>().prop_map(Event::Closed),
        2 => any::<u16>().prop_map(Event::Wait),
    ]
}

/// What a test knows of the servers and the callers.
#[derive(Default)]
struct Model {
    dialled: Option<ConnectionId>,
    open: BTreeSet<ConnectionId>,
    sent: Vec<(ConnectionId, u64)>,
    waiting: BTreeMap<u32, Ticket>,
}

impl Model {
    fn carry_out(&mut self, requests: &mut Requests) {
        for effect in requests.take_effects() {
            match effect {
                ServerEffect::Connect(connection, _) => {
                    assert_eq!(self.dialled.replace(connection), None);
                }
                ServerEffect::Close(connection) => {
                    let is_dialled = self
                        .dialled
                        .take_if(|dialled| *dialled == connection)
                        .is_some();
                    let is_open = self.open.remove(&connection);
                    assert!(is_open || is_dialled, "{connection:?} is not open");
                }
                ServerEffect::Send(connection, SentRequest { number, .. })
                | ServerEffect::AskStatus(connection, number) => {
                    assert!(self.open.contains(&connection));
                    self.sent.push((connection, number));
                }
                ServerEffect::Cancel(..) => {}
                ServerEffect::Fail(caller, _) => {
                    assert!(
                        self.waiting.remove(&caller).is_some(),
                        "{caller} has no request"
                    );
                }
            }
        }
    }

    fn answer(&mut self, requests: &mut Requests, now: Duration, position: usize) {
        let (connection, number) = self.sent.swap_remove(position);
        requests.answered_status(now, number, !number.is_multiple_of(4));
        let answered = match number % 5 {
            _ if !self.open.contains(&connection) => None,
            0 => requests.refused(connection, number),
            _ => requests.answered(connection, number),
        };
        if let Some(answered) = answered {
            for caller in answered.callers {
                assert!(
                    self.waiting.remove(&caller).is_some(),
                    "{caller} has no request"
                );
            }
        }
    }
}

proptest! {
    #[test]
    fn each_caller_gets_one_answer(events in prop::collection::vec(event(), 0..200)) {
        let (mut requests, mut model, mut now) = (requests(3), Model::default(), Duration::ZERO);
        let kinds = [
            RequestKind::Write,
            RequestKind::Sync,
            RequestKind::Read,
            RequestKind::Stale,
            RequestKind::Wait,
        ];
        for (caller, event) in (0..).zip(events) {
            match event {
                Event::Begin(kind, body) => {
                    let (kind, body) = (kinds[usize::from(kind)], Bytes::from(vec![body]));
                    model.waiting.insert(caller, requests.begin(now, kind, body, caller));
                }
                Event::Leave(at) if !model.waiting.is_empty() => {
                    let caller = *model.waiting.keys().nth(at % model.waiting.len()).unwrap();
                    requests.leave(model.waiting.remove(&caller).unwrap());
                }
                Event::Answer(at) if !model.sent.is_empty() => {
                    let position = at % model.sent.len();
                    model.answer(&mut requests, now, position);
                }
                Event::Connected => {
                    if let Some(connection) = model.dialled.take() {
                        model.open.insert(connection);
                        requests.connected(now, connection);
                    }
                }
                Event::Closed(at) => {
                    let all: Vec<_> = model.open.iter().copied().chain(model.dialled).collect();
                    if !all.is_empty() {
                        let connection = all[at % all.len()];
                        model.open.remove(&connection);
                        model.dialled.take_if(|dialled| *dialled == connection);
                        requests.closed(now, connection);
                    }
                }
                Event::Wait(ms) => {
                    now += Duration::from_millis(ms.into());
                    requests.tick(now);
                }
                _ => {}
            }
            model.carry_out(&mut requests);
        }
        // The servers come back.
        while !requests.is_connected() {
            now = requests.next_deadline().unwrap_or(now).max(now);
            requests.tick(now);
            model.carry_out(&mut requests);
            if let Some(connection) = model.dialled.take() {
                model.open.insert(connection);
                requests.connected(now, connection);
                model.carry_out(&mut requests);
            }
        }
        while !model.sent.is_empty() {
            model.answer(&mut requests, now, 0);
            model.carry_out(&mut requests);
        }
        prop_assert!(model.waiting.is_empty(), "{:?}", model.waiting);
        prop_assert_eq!(requests.bytes(), 0);
        prop_assert!(model.open.len() == 1, "{:?}", model.open);
    }
}

#[test]
fn a_login_is_lost_with_its_connection() {
    let mut requests = requests(2);
    let (first, _) = connect(&mut requests, seconds(1));
    requests.begin(seconds(1), RequestKind::Once, "login".into(), 1);
    requests.closed(seconds(1), first);
    assert_eq!(failed(requests.take_effects()), [(1, Failure::Lost)]);
}

#[test]
fn requests_to_a_silent_datacenter_fail_at_once_until_it_answers() {
    let failed = |requests: &mut Requests| {
        let effects = requests.take_effects().into_iter();
        effects
            .filter_map(|effect| match effect {
                ServerEffect::Fail(caller, _) => Some(caller),
                _ => None,
            })
            .collect::<Vec<_>>()
    };
    let mut requests = ServerRequests::new(SERVER_WAIT, [1; 32]).to_remote();
    requests.set_servers(seconds(1), [server(1)].into(), &BTreeSet::new());
    let (first, _) = connect(&mut requests, seconds(1));
    requests.begin(seconds(1), RequestKind::Write, Bytes::new(), 1);
    // A closed connection alone is no failure.
    requests.closed(seconds(1), first);
    connect(&mut requests, seconds(1));
    assert_eq!(failed(&mut requests), [0; 0]);

    let mut now = seconds(1);
    while !requests.is_unreachable() {
        now = requests.next_deadline().unwrap();
        requests.tick(now);
    }
    assert_eq!(
        (failed(&mut requests), now),
        (vec![1], seconds(1) + GONE_AFTER)
    );
    requests.begin(now, RequestKind::Wait, Bytes::new(), 2);
    assert_eq!(failed(&mut requests), [2]);
    requests.connected(now, ConnectionId(3));
    requests.begin(now, RequestKind::Write, Bytes::new(), 3);
    assert_eq!(failed(&mut requests), [0; 0]);
}

#[test]
fn a_server_that_reports_its_status_is_asked_only_once_it_falls_silent() {
    let mut requests = requests(1);
    let (connection, _) = connect(&mut requests, seconds(1));
    let mut asked_at = Vec::new();
    for second in 1..28 {
        if second <= 20 {
            requests.reported_status(seconds(second), connection, true);
        }
        requests.tick(seconds(second));
        for effect in requests.take_effects() {
            if let ServerEffect::AskStatus(_, number) = effect {
                requests.answered_status(seconds(second), number, true);
                asked_at.push(second);
            }
        }
    }
    assert_eq!(asked_at, [1, 25]);
}
