//! Catches the signals that would terminate the process, for commands that must clean up first.

use std::future::poll_fn;
use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;
use std::task::Poll;

use tokio::signal::unix::{self, SignalKind};
use tribune_os::posix::Signal;
use tribune_os::process::{UNUSED_SIGNALS, ignores_hangup};

use super::Failure;

const ENDING_SIGNALS: [Signal; 4] = [Signal::INT, Signal::TERM, Signal::HUP, Signal::QUIT];

/// Listens for the signals that ask a command to exit, and for SIGUSR1 and SIGUSR2.
pub struct Signals {
    /// Each caught signal, with the stream that reports its arrival.
    streams: Vec<(Signal, unix::Signal)>,
}

impl Signals {
    /// Installs the signal handlers, and must be called inside a tokio runtime.
    ///
    /// Afterwards, SIGINT, SIGTERM, SIGHUP, SIGQUIT, SIGUSR1 and SIGUSR2 do not terminate the
    /// process. The command receives them from the returned value, so that it can clean up first.
    /// Under `nohup`, SIGHUP stays ignored instead. Signals that mean nothing to Tribune, such as
    /// SIGALRM, are ignored, so that they cannot prevent the cleanup either.
    pub fn listen() -> Result<Signals, Failure> {
        let catch = |signal: Signal| {
            let stream = unix::signal(SignalKind::from_raw(signal.as_raw()));
            stream.map_err(|error| Failure::text(format!("cannot handle signals: {error}")))
        };
        for signal in UNUSED_SIGNALS {
            // Ignore this signal, which would otherwise terminate the process. We do so by
            // installing a handler whose events nobody reads. Tokio keeps the handler after the
            // stream is dropped. We do not use `SIG_IGN`, because child processes would inherit it.
            drop(catch(*signal)?);
        }
        let mut streams = Vec::new();
        for signal in ENDING_SIGNALS
            .into_iter()
            .chain([Signal::USR1, Signal::USR2])
        {
            // If the process was started to ignore SIGHUP, as `nohup` does, keep ignoring it.
            let stays_ignored = signal == Signal::HUP && ignores_hangup();
            if !stays_ignored {
                streams.push((signal, catch(signal)?));
            }
        }
        Ok(Signals { streams })
    }

    /// Waits for a signal that asks the command to end. SIGUSR1 and SIGUSR2, which log rotation
    /// sends, are discarded meanwhile.
    pub async fn next(&mut self) -> Signal {
        loop {
            let signal = self.next_any().await;
            if ENDING_SIGNALS.contains(&signal) {
                return signal;
            }
        }
    }

    /// Waits for any signal, including SIGUSR1 and SIGUSR2, to forward it to a program.
    pub async fn next_any(&mut self) -> Signal {
        poll_fn(|context| {
            for (signal, stream) in &mut self.streams {
                if stream.poll_recv(context).is_ready() {
                    return Poll::Ready(*signal);
                }
            }
            Poll::Pending
        })
        .await
    }
}

/// Listens for SIGTERM and SIGINT, which ask the process to exit.
pub struct Ends {
    terminate: unix::Signal,
    interrupt: unix::Signal,
}

impl Ends {
    pub fn listen() -> std::io::Result<Ends> {
        Ok(Ends {
            terminate: unix::signal(SignalKind::terminate())?,
            interrupt: unix::signal(SignalKind::interrupt())?,
        })
    }

    pub async fn next(&mut self) {
        tokio::select! {
            _ = self.terminate.recv() => {}
            _ = self.interrupt.recv() => {}
        }
    }
}

/// The exit code of a program, as a shell reports it: 128 plus the number of the signal if one
/// killed the program.
pub fn exit_code(status: ExitStatus) -> u8 {
    let code = status.code().or(status.signal().map(|signal| 128 + signal));
    code.and_then(|code| u8::try_from(code).ok()).unwrap_or(1)
}
