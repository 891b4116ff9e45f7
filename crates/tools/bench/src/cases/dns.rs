//! Answers of DNS by UDP, compared with a thread that sends each packet back.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use tokio::net::UdpSocket;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tribune_bench::report::Report;

use super::catalog::bulk_register;
use crate::Options;
use crate::server::{Mode, Server};

pub async fn answers(options: &Options, report: &mut Report) -> Result<()> {
    let server = Server::agent(&options.program, Mode::Dev)?;
    let echo = start_echo()?;
    for instances in [10, 100] {
        bulk_register(&server, 1, instances).await?;
        for (kind, qtype) in [("A", 1), ("SRV", 33)] {
            let rate = ask(server.dns()?, question(qtype, 0), options.span()).await?;
            let bare = ask(echo, question(qtype, 1), options.span()).await?;
            let name = format!("DNS, {kind} of {instances} instances, {CLIENTS} clients");
            report.note(&name, "/s", rate);
            report.note(format!("{name}: UDP echo"), "/s", bare);
            report.note(format!("{name}: ratio"), "x", rate / bare);
        }
    }
    Ok(())
}

/// A question for the service `s0`, with this count of answers in its header.
pub fn question(qtype: u8, answers: u8) -> Vec<u8> {
    let header = [0, 1, 1, 0, 0, 1, 0, answers, 0, 0, 0, 0];
    [
        &header[..],
        b"\x02s0\x07service\x06consul\0",
        &[0, qtype, 0, 1],
    ]
    .concat()
}

/// The answers per second. Each client asks again as soon as it has one.
async fn ask(to: SocketAddr, question: Vec<u8>, span: Duration) -> Result<f64> {
    let mut clients = JoinSet::new();
    let started = Instant::now();
    for question in std::iter::repeat_n(question, CLIENTS) {
        let socket = UdpSocket::bind("127.0.0.1:0").await?;
        socket.connect(to).await?;
        clients.spawn(async move {
            let mut count = 0.0;
            let mut answer = [0; 512];
            while started.elapsed() < span {
                socket.send(&question).await?;
                timeout(SILENCE_MAX, socket.recv(&mut answer)).await??;
                ensure!(answer[7] > 0, "an answer has no records");
                count += 1.0;
            }
            Ok(count)
        });
    }
    let count = clients.join_all().await.into_iter().sum::<Result<f64>>()?;
    Ok(count / started.elapsed().as_secs_f64())
}

/// The thread ends with this program.
fn start_echo() -> Result<SocketAddr> {
    let socket = std::net::UdpSocket::bind("127.0.0.1:0")?;
    let address = socket.local_addr()?;
    std::thread::spawn(move || {
        let mut packet = [0; 512];
        while let Ok((length, from)) = socket.recv_from(&mut packet) {
            let _ = socket.send_to(&packet[..length], from);
        }
    });
    Ok(address)
}

const CLIENTS: usize = 32;
const SILENCE_MAX: Duration = Duration::from_secs(20);
