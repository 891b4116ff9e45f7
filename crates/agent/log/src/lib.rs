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

pub use self::file::of_agent as file_of_agent;
use self::format::Line;
use self::listener::Listener;
use self::writer::{Sinks, Writer};

/// The log of this process. A clone is the same log.
#[derive(Clone, Debug)]
pub struct Log(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    json: bool,
    writer: Writer,
    readers: RwLock<Readers>,
}

#[derive(Debug)]
struct Readers {
    /// The level of the standard output, the file and syslog.
    level: Level,
    /// Each has a level of its own.
    listeners: Vec<Arc<Listener>>,
}

/// A subscription to the log, until this is dropped.
pub struct Listening {
    log: Log,
    listener: Arc<Listener>,
    /// Lines, each with its line end.
    pub lines: mpsc::Receiver<Bytes>,
}

/// Subscriptions at a time, each with a queue: twice as many as there are streams, since a stream
/// that gives way to another ends a moment later.
pub const LISTENERS_MAX: usize = 128;

static INSTALLED: OnceLock<Log> = OnceLock::new();

/// Checks the setting without connecting to the daemon.
///
/// # Errors
/// If syslog is on, and has no such facility.
pub fn check_syslog_facility(config: &LogConfig) -> Result<(), Failure> {
    let number = config
        .syslog
        .then(|| syslog::facility_number(&config.syslog_facility));
    number
        .transpose()
        .map(drop)
        .map_err(|why| format!("syslog_facility: {why}").into())
}

/// Why syslog cannot be used on this machine, if it is on.
pub fn syslog_failure(config: &LogConfig) -> Option<String> {
    let opened = config
        .syslog
        .then(|| syslog::Syslog::open(&config.syslog_facility))?;
    opened.err().map(|why| format!("syslog: {why}"))
}

impl Log {
    /// Opens the log as the configuration says, and makes it the log of the process. A second
    /// agent in one process gets the first one's.
    ///
    /// # Errors
    /// If a file or syslog cannot be opened.
    pub fn install(config: &LogConfig) -> Result<Log, Failure> {
        if let Some(log) = INSTALLED.get() {
            return Ok(log.clone());
        }
        let log = Log::open(config)?;
        let log = INSTALLED.get_or_init(|| log).clone();
        // Fails only in tests that set a subscriber before.
        let _ = tracing::subscriber::set_global_default(log.clone());
        let flushed = log.clone();
        let before = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            flushed.flush();
            before(panic);
        }));
        Ok(log)
    }

    /// Opens a log without installing it.
    ///
    /// # Errors
    /// As [`Log::install`].
    pub fn open(config: &LogConfig) -> Result<Log, Failure> {
        let readers = Readers {
            level: level(config.level),
            listeners: Vec::new(),
        };
        let writer = Writer::start(Sinks::open(config)?);
        let shared = Shared {
            json: config.json,
            writer,
            readers: RwLock::new(readers),
        };
        Ok(Log(Arc::new(shared)))
    }

    /// Changes the level; listeners keep their own.
    pub fn set_level(&self, to: LogLevel) {
        self.change(|readers| readers.level = level(to));
    }

    /// Subscribes to the log at a level; none if there are too many subscriptions.
    pub fn listen(&self, at: LogLevel, json: bool) -> Option<Listening> {
        let (listener, lines) = Listener::new(level(at), json);
        let listener = Arc::new(listener);
        self.change(|readers| {
            let has_room = readers.listeners.len() < LISTENERS_MAX;
            has_room.then(|| readers.listeners.push(listener.clone()))
        })?;
        Some(Listening {
            log: self.clone(),
            listener,
            lines,
        })
    }

    /// Waits until all earlier lines are written, but no longer than `FLUSH_TIME_MAX`.
    pub fn flush(&self) {
        self.0.writer.flush(FLUSH_TIME_MAX);
    }

    /// The most detailed level of all readers.
    fn level_max(&self) -> Level {
        let readers = self.readers();
        readers
            .listeners
            .iter()
            .map(|listener| listener.level)
            .fold(readers.level, Level::max)
    }

    fn write(&self, line: &Line) {
        let readers = self.readers();
        if line.level <= readers.level {
            self.0.writer.send(line, self.0.json);
        }
        readers
            .listeners
            .iter()
            .for_each(|listener| listener.send(line));
    }

    fn readers(&self) -> RwLockReadGuard<'_, Readers> {
        self.0
            .readers
            .read()
            .unwrap_or_else(PoisonError::into_inner)
    }

    fn change<T>(&self, change: impl FnOnce(&mut Readers) -> T) -> T {
        let mut readers = self
            .0
            .readers
            .write()
            .unwrap_or_else(PoisonError::into_inner);
        let changed = change(&mut readers);
        drop(readers);
        // Each callsite caches whether its events are enabled.
        tracing::callsite::rebuild_interest_cache();
        changed
    }
}

impl Drop for Listening {
    fn drop(&mut self) {
        self.log.change(|readers| {
            readers
                .listeners
                .retain(|other| !Arc::ptr_eq(other, &self.listener))
        });
    }
}

fn level(level: LogLevel) -> Level {
    match level {
        LogLevel::Error => Level::ERROR,
        LogLevel::Warn => Level::WARN,
        LogLevel::Info => Level::INFO,
        LogLevel::Debug => Level::DEBUG,
        LogLevel::Trace => Level::TRACE,
    }
}

/// A terminal that is stopped must not keep a process from ending.
const FLUSH_TIME_MAX: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests;
