//! HAProxy fills a backend from SRV answers, and follows instances without a reload.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::Ipv4Addr;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use serde_json::json;
use tribune_testkit::{Agent, http, wait_until_equal};

use super::page;
use super::sample::{REGISTER, Sample};
use super::stage::{Absent, Stage, seconds};
use crate::workspace;

/// HAProxy must be installed as a package of the system.
pub fn prepare(_folder: &Path) -> Result<()> {
    version().context(Absent).map(drop)
}

fn version() -> Result<String> {
    let said = workspace::output(Command::new("haproxy").arg("-v"))?;
    Ok(said.split(' ').nth(2).unwrap_or_default().to_owned())
}

pub fn attempt(stage: &Stage) -> Result<String> {
    let version = version()?;
    let agent = stage.agent()?;
    let [a, b, c] = samples()?;
    a.register(&agent, "web", &[])?;
    b.register(&agent, "web", &[])?;
    register_many(&agent)?;
    let socket = stage.folder.join("stats");
    let config = page::block("haproxy.cfg")? + &more(&socket);
    let config = stage.write("haproxy.cfg", &config)?;
    let mut command = Command::new("haproxy");
    command.arg("-db").arg("-f").arg(&config);
    let mut haproxy = stage.start("haproxy", &mut command)?;
    let mut served = |what: &str, wanted: &[&str]| {
        let wanted: BTreeSet<String> = wanted.iter().map(|id| (*id).to_owned()).collect();
        wait_until_equal(what, &wanted, || {
            haproxy.check_running()?;
            answering()
        })
    };

    let filled = served("two instances fill the backend", &["a", "b"])?;
    b.set_healthy(false);
    let failed = served("an instance whose check fails leaves", &["a"])?;
    c.register(&agent, "web", &[])?;
    let came = served("a new instance comes", &["a", "c"])?;
    b.set_healthy(true);
    served("an instance that recovers is back", &["a", "b", "c"])?;
    a.deregister(&agent)?;
    c.deregister(&agent)?;
    let went = served("a deregistered instance leaves", &["b"])?;
    b.deregister(&agent)?;
    served("the last one leaves", &[NONE])?;
    for backend in ["many_by_udp", "many_by_tcp"] {
        wait_until_equal(&format!("instances fill {backend}"), &usize::from(MANY), || {
            usable_servers(&socket, backend)
        })?;
    }
    Ok(format!(
        "HAProxy {version}: filled after {}, a failing instance left after {}, a new one came \
         after {}, a deregistered one left after {}, {MANY} instances by UDP and by TCP",
        seconds(filled),
        seconds(failed),
        seconds(came),
        seconds(went)
    ))
}

/// Instances with addresses of their own; the first has the node's.
fn samples() -> Result<[Sample; 3]> {
    Ok([
        Sample::start("a", ([127, 0, 0, 1], 9001))?,
        Sample::start("b", ([127, 0, 0, 2], 9002))?,
        Sample::start("c", ([127, 0, 0, 3], 9003))?,
    ])
}

fn register_many(agent: &Agent) -> Result<()> {
    for last in 1..=MANY {
        let address = Ipv4Addr::new(127, 0, 1, last).to_string();
        let body = json!({
            "ID": format!("many{last}"), "Name": "many", "Address": address, "Port": 9000,
            "Weights": {"Passing": 256 * WEIGHT, "Warning": 1},
        });
        agent.put(REGISTER, &body.to_string())?;
    }
    Ok(())
}

/// Variants that the users' page does not have: transports, and sizes of answers.
fn more(socket: &Path) -> String {
    format!(
        "
global
    stats socket {} level user

resolvers tribune_by_tcp
    nameserver agent tcp@127.0.0.1:8600
    accepted_payload_size 65535
    timeout resolve 1s
    timeout retry 1s

backend many_by_udp
    server-template u {MANY} _many._tcp.service.consul resolvers tribune init-addr none

backend many_by_tcp
    server-template t {MANY} _many._tcp.service.consul resolvers tribune_by_tcp init-addr none
",
        socket.display()
    )
}

/// The instances that answer through the balancer, over more requests than there are instances.
fn answering() -> Result<BTreeSet<String>> {
    let mut found = BTreeSet::new();
    for _ in 0..REQUESTS {
        let answer = http::request(FRONTEND.into(), "GET", "/", &[], None)?;
        found.insert(match answer.status {
            200 => answer.text(),
            503 => NONE.to_owned(),
            status => bail!("the balancer answers {status}"),
        });
    }
    Ok(found)
}

fn usable_servers(socket: &Path, backend: &str) -> Result<usize> {
    let mut stream = UnixStream::connect(socket)?;
    stream.set_read_timeout(Some(STATS_TIMEOUT))?;
    stream.write_all(format!("show servers state {backend}\n").as_bytes())?;
    let mut text = String::new();
    stream.read_to_string(&mut text)?;
    Ok(text.lines().filter(|line| is_usable(line)).count())
}

/// A line of `show servers state`: the fifth word is the address, the sixth whether it runs, the
/// eighth its weight.
fn is_usable(line: &str) -> bool {
    let words: Vec<&str> = line.split(' ').collect();
    let [_, _, _, _, address, "2", _, weight, ..] = words[..] else {
        return false;
    };
    address != "-" && weight == WEIGHT.to_string()
}

/// The port of the users' page.
const FRONTEND: ([u8; 4], u16) = ([127, 0, 0, 1], 8080);
/// Enough for every instance to get a request.
const REQUESTS: usize = 6;
/// The answer of a backend without servers.
const NONE: &str = "nobody";
/// More than fit into a packet without EDNS; about 6 KB with it.
const MANY: u8 = 100;
/// Their weight in HAProxy, which divides that of a SRV record by 256.
const WEIGHT: u16 = 2;
const STATS_TIMEOUT: Duration = Duration::from_secs(2);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_servers_with_an_address_that_run_are_usable() {
        for (line, wanted) in [
            ("1", false),
            ("# be_id be_name srv_id srv_name srv_addr srv_op_state srv_admin_state", false),
            ("4 many 1 u1 127.0.1.1 2 64 2 1 0", true),
            ("4 many 1 u1 127.0.1.1 2 64 1 1 0", false),
            ("4 many 1 u1 127.0.1.1 0 64 2 1 0", false),
            ("4 many 2 u2 - 2 32 2 1 0", false),
        ] {
            assert_eq!(is_usable(line), wanted, "{line}");
        }
    }
}
