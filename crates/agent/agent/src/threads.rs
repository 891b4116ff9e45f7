//! Separate runtimes for the HTTP API, for long work and for DNS. Requests and health checks do not
//! wait for long work, and DNS does not wait for anything else that the agent does.

use std::io;

use tokio::runtime::{Builder, Handle, Runtime};
use tribune_base::runtimes::count_tasks_of;
use tribune_http_server::ConnectionThreads;
use tribune_os::process::{Priority, lower_thread_priority};

use crate::rlimit;

/// Runtimes that live as long as the agent.
#[derive(Debug)]
pub struct Threads {
    /// The threads that serve the connections of the HTTP API.
    pub http: ConnectionThreads,
    /// The runtime that serves only DNS, or `None` if DNS is disabled.
    pub dns: Option<Runtime>,
    /// The runtime for filters, long lists and compression, where a task may occupy a thread for a
    /// second.
    pub long_work: Runtime,
}

/// The minimum number of threads for slow work, such as filtering or compressing a long response.
/// With fewer, one expensive request could block all others on a machine with few cores.
const LONG_WORK_THREADS_MIN: usize = 4;

impl Threads {
    /// Starts the threads. `main` is the runtime for all other work of the agent.
    ///
    /// # Errors
    /// If the system cannot start them.
    pub fn start(main: &Handle, has_dns: bool) -> io::Result<Threads> {
        let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
        let mut dns = None;
        if has_dns {
            let runtime = Builder::new_multi_thread()
                .worker_threads(1)
                .thread_name("dns")
                .enable_all()
                .build()?;
            count_tasks_of(runtime.handle().clone());
            dns = Some(runtime);
        }
        let long_work = Builder::new_multi_thread()
            .worker_threads(cores.max(LONG_WORK_THREADS_MIN))
            .thread_name("long-work")
            .on_thread_start(|| lower_thread_priority(Priority::Low))
            .enable_all()
            .build()?;
        count_tasks_of(long_work.handle().clone());
        count_tasks_of(main.clone());
        let http_threads = cores.min(rlimit::http_threads_max());
        Ok(Threads {
            http: ConnectionThreads::start(http_threads, main)?,
            dns,
            long_work,
        })
    }

    /// Shuts the runtimes down without waiting for threads that are blocked.
    pub fn shutdown(self) {
        if let Some(dns) = self.dns {
            dns.shutdown_background();
        }
        self.long_work.shutdown_background();
    }
}
