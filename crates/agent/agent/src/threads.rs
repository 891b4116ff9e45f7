//! Separate threads for long work, so that requests and checks do not wait for it, and for DNS,
//! which waits for nothing else.

use std::io;

use tokio::runtime::{Builder, Runtime};
use tribune_os::process::{Priority, lower_thread_priority};

/// Runtimes that live as long as the agent.
#[derive(Debug)]
pub struct Threads {
    /// DNS and nothing else; none if it is off.
    pub dns: Option<Runtime>,
    /// Filters, long lists, compression. A task may occupy a thread for a second.
    pub long_work: Runtime,
}

/// Threads for long work on machines with fewer cores: one costly request must not stop all others.
const LONG_WORK_THREADS_MIN: usize = 4;

impl Threads {
    /// Starts the threads.
    ///
    /// # Errors
    /// If the system cannot start them.
    pub fn start(has_dns: bool) -> io::Result<Threads> {
        let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
        let mut dns = Builder::new_multi_thread();
        let mut long_work = Builder::new_multi_thread();
        Ok(Threads {
            dns: has_dns
                .then(|| {
                    dns.worker_threads(1)
                        .thread_name("dns")
                        .enable_all()
                        .build()
                })
                .transpose()?,
            long_work: long_work
                .worker_threads(cores.max(LONG_WORK_THREADS_MIN))
                .thread_name("long-work")
                .on_thread_start(|| lower_thread_priority(Priority::Low))
                .enable_all()
                .build()?,
        })
    }

    /// Ends them without waiting for blocked ones.
    pub fn shutdown(self) {
        self.dns.into_iter().for_each(Runtime::shutdown_background);
        self.long_work.shutdown_background();
    }
}
