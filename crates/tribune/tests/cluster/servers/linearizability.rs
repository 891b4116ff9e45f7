//! Clients that write and read registers, and the check that their history is linearizable: there
//! is an order in which each operation happens between its start and its end, and each read returns
//! the last value written.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Sender, channel};
use std::time::{Duration, Instant};

use tribune_testkit::http::Connection;

/// The number of registers. Each is a key.
pub const REGISTERS: usize = 3;

/// The pause between two operations of a client.
const PAUSE: Duration = Duration::from_millis(2);

/// More operations than a client makes.
const VALUES: u64 = 1 << 32;

/// An operation on a register. No value is written twice.
#[derive(Clone, Debug)]
pub struct Operation {
    pub value: u64,
    pub is_write: bool,
    pub began: Duration,
    /// The maximum if the outcome of a write is unknown.
    pub ended: Duration,
}

/// A client that uses all registers through one server.
pub struct RegisterClient<'a> {
    pub server: SocketAddr,
    /// Different for each client, and above zero.
    pub number: u64,
    /// The start of the history.
    pub start: Instant,
    pub stop: &'a AtomicBool,
    /// Gets the address of the server after each successful operation.
    pub done: Sender<SocketAddr>,
}

impl RegisterClient<'_> {
    /// Runs until `stop`. Returns the operations of each register.
    pub fn run(self) -> [Vec<Operation>; REGISTERS] {
        let mut history = [const { Vec::new() }; REGISTERS];
        let (_never, pause) = channel::<()>();
        let mut connection = None;
        for count in 0_usize.. {
            let _ = pause.recv_timeout(PAUSE);
            if self.stop.load(Ordering::Relaxed) {
                break;
            }
            let Some(client) = &mut connection else {
                connection = Connection::open(self.server).ok();
                continue;
            };
            let register = count % REGISTERS;
            match self.operate(client, register, count / REGISTERS) {
                Ok(operation) => history[register].extend(operation),
                Err(write) => {
                    history[register].extend(write);
                    connection = None;
                }
            }
        }
        history
    }

    /// Writes or reads. The error is a write whose connection broke.
    fn operate(
        &self,
        client: &mut Connection,
        register: usize,
        count: usize,
    ) -> Result<Option<Operation>, Option<Operation>> {
        let path = format!("/v1/kv/register/{register}?raw");
        let value = self.number * VALUES + count as u64;
        let is_write = count.is_multiple_of(3);
        let began = self.start.elapsed();
        let answer = match count % 3 {
            0 => client.send("PUT", &path, value.to_string().as_bytes()),
            1 => client.send("GET", &path, b""),
            _ => client.send("GET", &format!("{path}&consistent"), b""),
        };
        let unknown = Operation {
            value,
            is_write,
            began,
            ended: Duration::MAX,
        };
        match answer {
            Ok(answer) if answer.status == 200 => {
                let ended = self.start.elapsed();
                let _ = self.done.send(self.server);
                let read = || answer.text().parse().expect("a number");
                let value = if is_write { value } else { read() };
                Ok(Some(Operation {
                    value,
                    ended,
                    ..unknown
                }))
            }
            Ok(_) => Ok(is_write.then_some(unknown)),
            Err(_) => Err(is_write.then_some(unknown)),
        }
    }
}

/// The time in which a value was current: it is surely current between the first end and the last
/// begin of its operations, if these are in this order. Otherwise it may have been current for a
/// moment between the two.
struct Zone {
    written: Option<Duration>,
    first_end: Duration,
    last_begin: Duration,
}

/// Checks the history of a register. Source: Gibbons and Korach, "Testing shared memories", 1997.
///
/// # Errors
/// It is not linearizable; names the value that shows it.
pub fn check(history: &[Operation]) -> Result<(), String> {
    let mut zones = BTreeMap::new();
    for Operation {
        value,
        is_write,
        began,
        ended,
    } in history
    {
        let first = Zone {
            written: None,
            first_end: *ended,
            last_begin: *began,
        };
        let zone = zones.entry(*value).or_insert(first);
        zone.written = if *is_write {
            Some(*began)
        } else {
            zone.written
        };
        zone.first_end = zone.first_end.min(*ended);
        zone.last_begin = zone.last_begin.max(*began);
    }
    let mut certain = BTreeMap::new();
    for (value, zone) in &zones {
        if zone.written.is_none_or(|written| zone.first_end < written) {
            return Err(format!("{value} was read before it was written"));
        }
        if zone.first_end < zone.last_begin {
            certain.insert(zone.first_end, (zone.last_begin, value));
        }
    }
    let mut before = (Duration::ZERO, &0);
    for (begin, (end, value)) in &certain {
        if *begin < before.0 {
            let with_value = |value| {
                history
                    .iter()
                    .filter(move |operation| operation.value == value)
            };
            let both: Vec<_> = with_value(*before.1).chain(with_value(**value)).collect();
            return Err(format!(
                "two values were current at the same time: {both:#?}"
            ));
        }
        before = (*end, value);
    }
    for (value, zone) in zones
        .iter()
        .filter(|(_, zone)| zone.first_end > zone.last_begin)
    {
        let around = certain.range(..zone.last_begin).next_back();
        if let Some((_, (end, other))) = around.filter(|(_, (end, _))| zone.first_end < *end) {
            return Err(format!(
                "{value} was current while {other} was, until {end:?}"
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Tries all orders.
    fn has_order(current: Option<u64>, rest: &[Operation]) -> bool {
        let first_end = rest.iter().map(|operation| operation.ended).min();
        // Writes with an unknown outcome may not have happened.
        rest.iter()
            .all(|operation| operation.ended == Duration::MAX)
            || (0..rest.len()).any(|next| {
                let Operation {
                    value,
                    is_write,
                    began,
                    ..
                } = rest[next];
                let mut rest = rest.to_vec();
                rest.remove(next);
                first_end.is_some_and(|end| began < end)
                    && (is_write || current == Some(value))
                    && has_order(Some(value), &rest)
            })
    }

    proptest! {
        #[test]
        fn the_check_agrees_with_a_search_of_all_orders(
            reads in prop::collection::vec(0_u64..3, 0..5),
            times in Just((0_u64..16).collect::<Vec<_>>()).prop_shuffle(),
            unknown in 0_usize..6,
        ) {
            let values = (0..3).map(|value| (value, true));
            let values = values.chain(reads.into_iter().map(|value| (value, false)));
            let operation = |(at, ((value, is_write), times)): (usize, ((u64, bool), &[u64]))| {
                let [began, ended] = [times[0].min(times[1]), times[0].max(times[1])];
                let is_known = at != unknown || !is_write;
                let ended = if is_known { Duration::from_secs(ended) } else { Duration::MAX };
                Operation { value, is_write, began: Duration::from_secs(began), ended }
            };
            let history = values.zip(times.chunks(2)).enumerate().map(operation);
            let history: Vec<Operation> = history.collect();
            prop_assert_eq!(check(&history).is_ok(), has_order(None, &history), "{:?}", history);
        }
    }
}
