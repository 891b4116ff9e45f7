//! Waits for many futures at once. The futures are boxed, so that the code that polls them is
//! compiled only once instead of once for each type.

use std::cell::RefCell;

use futures_util::future::LocalBoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};

/// Runs the futures concurrently, and returns their results in the same order.
pub(crate) async fn join_all<F: Future>(futures: impl Iterator<Item = F>) -> Vec<F::Output> {
    join_some(futures.map(|future| async move { Some(future.await) })).await
}

/// Runs the futures concurrently, and returns their values in the same order. The first error
/// cancels the others.
pub(crate) async fn try_join_all<T, E>(
    futures: impl Iterator<Item = impl Future<Output = Result<T, E>>>,
) -> Result<Vec<T>, E> {
    let mut running: FuturesUnordered<LocalBoxFuture<'_, (usize, Result<T, E>)>> = futures
        .enumerate()
        .map(|(position, future)| async move { (position, future.await) }.boxed_local())
        .collect();
    let mut values: Vec<Option<T>> = (0..running.len()).map(|_| None).collect();
    while let Some((position, result)) = running.next().await {
        values[position] = Some(result?);
    }
    Ok(values.into_iter().flatten().collect())
}

/// Runs the futures concurrently, and returns the results that are not `None`, in the same order.
pub(crate) async fn join_some<T>(
    futures: impl Iterator<Item = impl Future<Output = Option<T>>>,
) -> Vec<T> {
    let slots: RefCell<Vec<Option<T>>> = RefCell::default();
    let mut boxed: Vec<LocalBoxFuture<'_, ()>> = Vec::new();
    for future in futures {
        let slots = &slots;
        let position = boxed.len();
        slots.borrow_mut().push(None);
        boxed.push(Box::pin(async move {
            let result = future.await;
            slots.borrow_mut()[position] = result;
        }));
    }
    futures_util::future::join_all(boxed).await;
    slots.take().into_iter().flatten().collect()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::sync::Barrier;
    use tokio::time::timeout;

    use super::*;

    #[tokio::test]
    async fn futures_run_concurrently_and_keep_their_order() {
        // No future ends before all have started, and the last to start ends first.
        let barrier = Barrier::new(3);
        let waits = [3, 1, 2].into_iter().map(async |number: u64| {
            barrier.wait().await;
            number
        });
        let results = timeout(Duration::from_secs(10), join_all(waits)).await;
        assert_eq!(results.unwrap(), [3, 1, 2]);
    }
}
