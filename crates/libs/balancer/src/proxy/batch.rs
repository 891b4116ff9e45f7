//! Sends the short messages of a thread's tasks together, once those tasks have all had their turn.
//!
//! A write runs so much kernel code that it evicts the proxy's code from the processor's caches, so
//! alternating between the two is slower (ADR 33). A successful send does not wake the message's
//! task, which has nothing to do until its peer answers.
//!
//! Invariant: a message waits only for tasks that can run already, never for a timer or a peer.

use std::cell::RefCell;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Poll, Waker};

use tokio::task::coop::unconstrained;

/// A connection that has a message to send.
pub trait Sender {
    /// Sends as much as the socket accepts. The connection's own task must take care of the rest.
    fn send_without_waiting(&self);
}

#[derive(Default)]
struct Batch {
    senders: Vec<Rc<dyn Sender>>,
    /// The task that runs `send_batches`, unless it has already been woken.
    task: Option<Waker>,
}

thread_local! {
    static NEXT_BATCH: RefCell<Batch> = RefCell::default();
}

/// Adds a connection to the next batch of this thread.
pub fn add(sender: Rc<dyn Sender>) {
    NEXT_BATCH.with_borrow_mut(|batch| {
        batch.senders.push(sender);
        if let Some(task) = batch.task.take() {
            task.wake();
        }
    });
}

/// Sends the batches of this thread, and never returns. Each thread of a proxy runs this in a task.
pub async fn send_batches() {
    let mut senders = Vec::new();
    let sending = poll_fn(|context| {
        NEXT_BATCH.with_borrow_mut(|batch| {
            std::mem::swap(&mut senders, &mut batch.senders);
            batch.task = Some(context.waker().clone());
        });
        for sender in senders.drain(..) {
            sender.send_without_waiting();
        }
        Poll::Pending
    });
    // tokio's budget for one task would make the later writes of a large batch look blocked.
    unconstrained(sending).await
}
