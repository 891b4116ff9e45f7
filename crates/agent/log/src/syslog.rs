//! Sends the log to the syslog daemon of this machine. Each line is one message in the format of
//! RFC 3164, but without a timestamp, which the daemon adds.
//!
//! Source: the manual page syslog(3); the documentation of syslog-ng, `unix-stream()`.

use std::io::{self, ErrorKind, Write as _};
use std::os::unix::net::{UnixDatagram, UnixStream};
use std::path::{Path, PathBuf};

use tracing::Level;

const SOCKETS: [&str; 3] = ["/dev/log", "/var/run/syslog", "/var/run/log"];
/// The name of the program in each message.
const TAG: &str = "consul";

/// The names of facilities in the order of their numbers.
const FACILITIES: [&str; 24] = [
    "KERN", "USER", "MAIL", "DAEMON", "AUTH", "SYSLOG", "LPR", "NEWS", "UUCP", "CRON", "AUTHPRIV",
    "FTP", "NTP", "AUDIT", "ALERT", "CLOCK", "LOCAL0", "LOCAL1", "LOCAL2", "LOCAL3", "LOCAL4",
    "LOCAL5", "LOCAL6", "LOCAL7",
];

#[derive(Debug)]
pub(super) struct Syslog {
    /// The number of the facility, which is its position in `FACILITIES`.
    facility: usize,
    /// The socket paths at which the daemon may be listening.
    sockets: Vec<PathBuf>,
    /// `None` if the daemon has exited and could not be reached again.
    connection: Option<Connection>,
}

/// Why syslog cannot be used.
#[derive(Debug, thiserror::Error)]
pub(super) enum SyslogError {
    #[error("invalid facility {0:?}")]
    Facility(String),
    #[error("no daemon is listening")]
    NoDaemon,
}

impl Syslog {
    /// Connects to the daemon.
    ///
    /// # Errors
    /// If there is no such facility or no daemon.
    pub fn open(facility: &str) -> Result<Syslog, SyslogError> {
        Syslog::open_at(SOCKETS.map(PathBuf::from).to_vec(), facility)
    }

    fn open_at(sockets: Vec<PathBuf>, facility: &str) -> Result<Syslog, SyslogError> {
        let facility = facility_number(facility)?;
        let connection = Some(Connection::open(&sockets).ok_or(SyslogError::NoDaemon)?);
        Ok(Syslog {
            facility,
            sockets,
            connection,
        })
    }

    /// Sends a line, and reconnects once if that fails, in case the daemon has restarted. The line
    /// is lost if no daemon is running.
    pub fn write(&mut self, level: Level, text: &str) {
        let packet = packet(self.facility, level, text);
        if let Some(connection) = &mut self.connection {
            let sent = connection.send(&packet);
            if sent.is_ok() {
                return;
            }
        }

        self.connection = Connection::open(&self.sockets);
        if let Some(connection) = &mut self.connection {
            let _ = connection.send(&packet);
        }
    }
}

pub(super) fn facility_number(name: &str) -> Result<usize, SyslogError> {
    let number = FACILITIES
        .iter()
        .position(|known| known.eq_ignore_ascii_case(name));
    number.ok_or_else(|| SyslogError::Facility(name.to_owned()))
}

/// A connection to the syslog daemon. Most daemons listen on a datagram socket, but some use a
/// stream.
#[derive(Debug)]
enum Connection {
    Datagrams(UnixDatagram),
    Stream(UnixStream),
}

impl Connection {
    /// Connects to the first of `sockets` at which a daemon listens.
    fn open(sockets: &[PathBuf]) -> Option<Connection> {
        sockets.iter().find_map(|path| Connection::open_one(path))
    }

    fn open_one(path: &Path) -> Option<Connection> {
        let datagrams = UnixDatagram::unbound().ok()?;
        // Logging must not wait for the daemon, so both kinds of socket are non-blocking.
        if datagrams.connect(path).is_ok() {
            datagrams.set_nonblocking(true).ok()?;
            return Some(Connection::Datagrams(datagrams));
        }
        let stream = UnixStream::connect(path).ok()?;
        stream.set_nonblocking(true).ok()?;
        Some(Connection::Stream(stream))
    }

    /// Sends one message. An error means that the connection must be replaced.
    fn send(&mut self, packet: &str) -> io::Result<()> {
        match self {
            Connection::Datagrams(socket) => match socket.send(packet.as_bytes()) {
                // If the daemon's buffer is full, only this line is lost and the socket remains
                // usable.
                Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(()),
                sent => sent.map(drop),
            },
            // If the syslog daemon reads too slowly and the socket's buffer fills up, a line may be
            // written only in part. Return the error, so that the caller reconnects. On the same
            // connection, the next line would be appended to the partial one.
            Connection::Stream(stream) => stream.write_all(format!("{packet}\n").as_bytes()),
        }
    }
}

/// Formats a message as `<PRIORITY>TAG[PID]: TEXT`. The numbers are those of RFC 3164.
fn packet(facility: usize, level: Level, text: &str) -> String {
    let severity = match level {
        Level::ERROR => 3,
        Level::WARN => 4,
        Level::INFO => 6,
        _ => 7,
    };
    let priority = facility * 8 + severity;
    format!("<{priority}>{TAG}[{}]: {text}", std::process::id())
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader};
    use std::os::unix::net::UnixListener;
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_packet_names_facility_severity_and_process() {
        let id = std::process::id();
        assert_eq!(
            packet(16, Level::ERROR, "x"),
            format!("<131>consul[{id}]: x")
        );
        assert_eq!(packet(3, Level::DEBUG, "x"), format!("<31>consul[{id}]: x"));
    }

    #[test]
    fn an_unknown_facility_is_refused() {
        assert!(
            Syslog::open("LOCAL8")
                .unwrap_err()
                .to_string()
                .contains("LOCAL8")
        );
    }

    #[test]
    fn a_daemon_that_is_started_again_gets_the_next_line() {
        let folder = std::env::temp_dir().join(format!("syslog-{}", std::process::id()));
        std::fs::create_dir_all(&folder).unwrap();
        let path = folder.join("log");
        let sockets = vec![folder.join("nosuch"), path.clone()];
        assert!(
            Syslog::open_at(sockets.clone(), "USER")
                .unwrap_err()
                .to_string()
                .contains("no daemon")
        );
        let start = || {
            let _ = std::fs::remove_file(&path);
            UnixDatagram::bind(&path).unwrap()
        };
        let read = |daemon: &UnixDatagram| {
            let mut line = [0; 99];
            daemon
                .set_read_timeout(Some(Duration::from_secs(10)))
                .unwrap();
            let count = daemon.recv(&mut line).unwrap();
            String::from_utf8(line[..count].to_vec()).unwrap()
        };
        let first = start();
        let mut syslog = Syslog::open_at(sockets, "USER").unwrap();
        syslog.write(Level::INFO, "one");
        assert!(read(&first).ends_with(": one"));
        drop(first);
        syslog.write(Level::INFO, "lost");
        let second = start();
        syslog.write(Level::INFO, "two");
        assert!(read(&second).ends_with(": two"));
        drop(second);
        std::fs::remove_file(&path).unwrap();
        let stream = UnixListener::bind(&path).unwrap();
        for text in ["three", "four"] {
            syslog.write(Level::INFO, text);
        }
        let mut lines = BufReader::new(stream.accept().unwrap().0).lines();
        for text in ["three", "four"] {
            assert!(lines.next().unwrap().unwrap().ends_with(text));
        }
        std::fs::remove_dir_all(folder).unwrap();
    }
}
