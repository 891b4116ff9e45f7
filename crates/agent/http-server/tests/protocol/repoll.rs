//! How often a connection that wakes itself is polled before other tasks run.

use std::future::poll_fn;
use std::task::Poll;

use futures_util::FutureExt as _;
use tribune_http_server::server::repoll::{POLLS_MAX, run};

fn waking_itself(mut times: usize) -> impl Future<Output = ()> + Unpin {
    poll_fn(move |context| {
        let Some(left) = times.checked_sub(1) else {
            return Poll::Ready(());
        };
        times = left;
        context.waker().wake_by_ref();
        Poll::Pending
    })
}

#[tokio::test]
async fn a_future_that_keeps_waking_itself_yields_and_still_ends() {
    assert!(run(waking_itself(POLLS_MAX - 1)).now_or_never().is_some());
    assert!(run(waking_itself(POLLS_MAX)).now_or_never().is_none());
    run(waking_itself(100)).await;
}
