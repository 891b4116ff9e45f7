//! The agent's log: one subscriber for the whole process. It writes lines in Consul's form to the
//! standard output, a file and syslog on a thread of their own, and to clients of `agent/monitor`.
//! Invariant: logging never blocks. A full queue drops lines, and the next line that fits is
//! preceded by their count.
//!
//! Source: Consul 2.1 documentation, "Log parameters" and `agent/monitor`; transcripts/agent/node.

#![deny(clippy::indexing_slicing, clippy::string_slice)]

pub mod audit;
mod file;
mod format;
mod listener;
mod module_name;
pub mod request_id;
mod subscriber;
mod syslog;
mod writer;

use std::sync::{Arc, OnceLock, PoisonError, RwLock, RwLockReadGuard};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::mpsc;
use tracing::Level;
use tribune_base::Failure;
use tribune_config::runtime::{LogConfig, LogLevel};
use tribune_reporting::Tracker;

pub use self::file::agent_log_path as file_of_agent;
use self::format::Line;
use self::listener::Listener;
use self::writer::{Sinks, Writer};

/// A handle to the log of this process. All clones write to the same log.
#[derive(Clone, Debug)]
pub struct Log(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    /// True if the standard output, the log file and syslog get their lines as JSON.
    json: bool,
    writer: Writer,
    destinations: RwLock<Destinations>,
}

/// Where log lines go, and up to which level.
#[derive(Debug)]
struct Destinations {
    /// The log level that applies to the standard output, the log file and syslog.
    level: Level,
    /// The clients of `agent/monitor`, each of which has its own level.
    listeners: Vec<Arc<Listener>>,
}

/// A subscription to the log. Dropping it unsubscribes.
pub struct Listening {
    log: Log,
    listener: Arc<Listener>,
    /// The log lines, each ending with a newline.
    pub lines: mpsc::Receiver<Bytes>,
}

/// The maximum number of clients that can follow the log at once through `agent/monitor`. Each has
/// its own queue of lines.
///
/// This is twice the HTTP API's limit on streaming responses. When the API closes an old stream to
/// make room for a new one, the old one stays subscribed for a moment longer.
pub const LISTENERS_MAX: usize = 128;

/// The time limit for a flush, so that a suspended terminal cannot keep the process from exiting.
const FLUSH_TIME_MAX: Duration = Duration::from_secs(1);

static INSTALLED: OnceLock<Log> = OnceLock::new();

/// Validates `syslog_facility` without connecting to the syslog daemon.
///
/// # Errors
/// If syslog is enabled and the facility is unknown.
pub fn check_syslog_facility(config: &LogConfig) -> Result<(), Failure> {
    if config.syslog {
        syslog::facility_number(&config.syslog_facility)
            .map_err(|error| format!("syslog_facility: {error}"))?;
    }
    Ok(())
}

/// Returns the reason why syslog cannot be used on this machine, or `None` if it works or is
/// disabled.
pub fn syslog_failure(config: &LogConfig) -> Option<String> {
    if !config.syslog {
        return None;
    }
    let error = syslog::Syslog::open(&config.syslog_facility).err()?;
    Some(format!("syslog: {error}"))
}

impl Log {
    /// Opens the configured log and installs it as the global subscriber. If a process runs a
    /// second agent, that agent shares the log of the first.
    ///
    /// # Errors
    /// If a file or syslog cannot be opened.
    pub fn install(config: &LogConfig) -> Result<Log, Failure> {
        if let Some(log) = INSTALLED.get() {
            return Ok(log.clone());
        }
        let log = Log::open(config)?;
        let log = INSTALLED.get_or_init(|| log).clone();
        // Setting the global subscriber fails only in tests that have already set one.
        let _ = tracing::subscriber::set_global_default(log.clone());

        // Flush on a panic, so that the lines leading up to it are not lost.
        let log_to_flush = log.clone();
        let previous_hook = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            log_to_flush.flush();
            previous_hook(panic);
        }));
        Ok(log)
    }

    /// Opens a log without installing it.
    ///
    /// # Errors
    /// If the log file or syslog cannot be opened.
    pub fn open(config: &LogConfig) -> Result<Log, Failure> {
        let destinations = Destinations {
            level: tracing_level(config.level),
            listeners: Vec::new(),
        };
        let writer = Writer::start(Sinks::open(config)?);
        let shared = Shared {
            json: config.json,
            writer,
            destinations: RwLock::new(destinations),
        };
        Ok(Log(Arc::new(shared)))
    }

    /// Changes the log level of the standard output, the log file and syslog. Clients that follow
    /// the log through `agent/monitor` keep the level that they asked for.
    pub fn set_level(&self, level: LogLevel) {
        self.change_destinations(|destinations| destinations.level = tracing_level(level));
    }

    /// Subscribes to the log at a level. Returns `None` if there are too many subscriptions
    /// already.
    pub fn listen(&self, level: LogLevel, json: bool) -> Option<Listening> {
        let (listener, lines) = Listener::new(tracing_level(level), json);
        let listener = Arc::new(listener);
        let is_added = self.change_destinations(|destinations| {
            if destinations.listeners.len() >= LISTENERS_MAX {
                return false;
            }
            destinations.listeners.push(listener.clone());
            true
        });
        if !is_added {
            return None;
        }
        Some(Listening {
            log: self.clone(),
            listener,
            lines,
        })
    }

    /// Tells `tracker` whether the log file can be written, once all earlier lines have been tried.
    pub fn report_file(&self, tracker: &Tracker) {
        self.0.writer.report_file(tracker);
    }

    /// Waits until all earlier lines are written, but no longer than `FLUSH_TIME_MAX`.
    pub fn flush(&self) {
        self.0.writer.flush(FLUSH_TIME_MAX);
    }

    /// Returns the most verbose level that any destination or subscription wants.
    fn level_max(&self) -> Level {
        let destinations = self.destinations();
        destinations
            .listeners
            .iter()
            .map(|listener| listener.level)
            .fold(destinations.level, Level::max)
    }

    fn write(&self, line: &Line) {
        let destinations = self.destinations();
        if line.level <= destinations.level {
            self.0.writer.send(line, self.0.json);
        }
        for listener in &destinations.listeners {
            listener.send(line);
        }
    }

    fn destinations(&self) -> RwLockReadGuard<'_, Destinations> {
        self.0
            .destinations
            .read()
            .unwrap_or_else(PoisonError::into_inner)
    }

    fn change_destinations<T>(&self, change: impl FnOnce(&mut Destinations) -> T) -> T {
        let mut destinations = self
            .0
            .destinations
            .write()
            .unwrap_or_else(PoisonError::into_inner);
        let result = change(&mut destinations);
        drop(destinations);
        // `tracing` caches for each callsite whether it is enabled, and the levels may have
        // changed.
        tracing::callsite::rebuild_interest_cache();
        result
    }
}

impl Drop for Listening {
    fn drop(&mut self) {
        self.log.change_destinations(|destinations| {
            destinations
                .listeners
                .retain(|other| !Arc::ptr_eq(other, &self.listener))
        });
    }
}

fn tracing_level(level: LogLevel) -> Level {
    match level {
        LogLevel::Error => Level::ERROR,
        LogLevel::Warn => Level::WARN,
        LogLevel::Info => Level::INFO,
        LogLevel::Debug => Level::DEBUG,
        LogLevel::Trace => Level::TRACE,
    }
}

#[cfg(test)]
mod tests;
