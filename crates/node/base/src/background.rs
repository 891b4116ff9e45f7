//! Threads for long work, which give way to requests.

/// They get a tenth of the processor time of others that compete with them.
const NICENESS: i32 = 10;

/// Runs long work on a thread that gives way to requests.
///
/// # Errors
/// If the thread cannot start.
pub fn spawn(name: &str, work: impl FnOnce() + Send + 'static) -> std::io::Result<()> {
    let thread = std::thread::Builder::new().name(name.to_owned());
    thread
        .spawn(|| {
            step_back();
            work();
        })
        .map(drop)
}

/// Lowers the priority of this thread. On Linux each thread has its own niceness, elsewhere the
/// whole process has one.
pub fn step_back() {
    if cfg!(target_os = "linux") {
        // After an error, other threads only wait a little longer.
        let _ = rustix::process::nice(NICENESS);
    }
}
