//! What the runtimes of one process know of each other: how many tasks they have together, and
//! where the background tasks of a thread run.

use std::cell::RefCell;
use std::sync::{Mutex, MutexGuard, PoisonError};

use tokio::runtime::Handle;

static COUNTED_RUNTIMES: Mutex<Vec<Handle>> = Mutex::new(Vec::new());

thread_local! {
    static BACKGROUND_RUNTIME: RefCell<Option<Handle>> = const { RefCell::new(None) };
}

/// Includes a runtime's tasks in [`task_count`] from now on.
pub fn count_tasks_of(runtime: Handle) {
    counted_runtimes().push(runtime);
}

/// Returns the number of tasks that exist in all runtimes that were passed to [`count_tasks_of`].
pub fn task_count() -> usize {
    let runtimes = counted_runtimes();
    let counts = runtimes
        .iter()
        .map(|runtime| runtime.metrics().num_alive_tasks());
    counts.sum()
}

/// Makes [`crate::task::spawn`] start the tasks of the calling thread on another runtime.
pub fn send_background_tasks_to(runtime: Handle) {
    BACKGROUND_RUNTIME.set(Some(runtime));
}

pub(crate) fn for_background_tasks() -> Handle {
    let chosen = BACKGROUND_RUNTIME.with_borrow(Clone::clone);
    chosen.unwrap_or_else(Handle::current)
}

fn counted_runtimes() -> MutexGuard<'static, Vec<Handle>> {
    COUNTED_RUNTIMES
        .lock()
        .unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use tokio::runtime::Builder;

    use super::*;
    use crate::task::{boxed, spawn};

    #[tokio::test]
    async fn background_tasks_run_and_count_on_the_chosen_runtime() {
        let background = Builder::new_current_thread().build().unwrap();
        count_tasks_of(Handle::current());
        count_tasks_of(background.handle().clone());
        spawn(boxed(pending()));
        send_background_tasks_to(background.handle().clone());
        spawn(boxed(pending()));

        assert_eq!(background.metrics().num_alive_tasks(), 1);
        assert_eq!(task_count(), 2);
        background.shutdown_background();
    }
}
