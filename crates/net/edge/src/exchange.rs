//! What lasts until the end of a request or a connection, and what a route does to its response. A
//! request that needs none of this has no exchange.

use std::cell::{Cell, OnceCell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

use hyper::{HeaderMap, StatusCode};
use tribune_balancer::Instance;
use tribune_balancer::proxy::Failure;
use tribune_balancer::proxy::router::Exchange;
use tribune_request_log::{Labels, Record};
use tribune_routes::table::Entry;

use crate::plan::Plan;
use crate::steps::PlannedStep;
use crate::steps::in_flight::Permit;
use crate::sticky::Affinity;

#[derive(Default)]
pub(crate) struct OpenExchange {
    entry: OnceCell<Arc<Entry>>,
    /// The response passes this many of the route's steps, in reverse.
    response_steps: Cell<usize>,
    /// True if the client has TLS, perhaps to an earlier proxy.
    is_secure: Cell<bool>,
    permits: RefCell<Vec<Permit>>,
    stickiness: Cell<Option<Stickiness>>,
    record: OnceCell<Record>,
    /// The position of the split that gets the request.
    split: Cell<Option<usize>>,
}

#[derive(Clone, Copy)]
struct Stickiness {
    /// What the client's cookie says.
    sent: Option<Affinity>,
    split: usize,
    /// From the last instance that was tried, unless that has failed.
    pin: Option<u64>,
}

impl OpenExchange {
    pub fn recording(record: Record) -> Rc<OpenExchange> {
        let exchange = Rc::<OpenExchange>::default();
        exchange.record.get_or_init(|| record);
        exchange
    }

    pub fn set_split(&self, position: usize) {
        self.split.set(Some(position));
    }

    pub fn set_route(&self, entry: &Arc<Entry>) {
        self.entry.get_or_init(|| entry.clone());
    }

    /// The request has passed a step that changes the response.
    pub fn pass_back_from(&self, position: usize, is_secure: bool) {
        self.response_steps.set(position + 1);
        self.is_secure.set(is_secure);
    }

    pub fn hold(&self, permit: Permit) {
        self.permits.borrow_mut().push(permit);
    }

    /// The client gets a cookie if this split and its instance are not the ones that it has named.
    pub fn stick(&self, split: usize, sent: Option<Affinity>) {
        self.stickiness.set(Some(Stickiness {
            sent,
            split,
            pin: None,
        }));
    }

    fn set_pin(&self, pin: impl FnOnce() -> Option<u64>) {
        if let Some(known) = self.stickiness.get() {
            self.stickiness.set(Some(Stickiness {
                pin: pin(),
                ..known
            }));
        }
    }

    fn change_response(&self, plan: &Plan, headers: &mut HeaderMap) {
        for step in plan.steps.iter().take(self.response_steps.get()).rev() {
            if let PlannedStep::ResponseHeaders(edits) = step {
                edits.apply_to_response(headers, self.is_secure.get());
            }
        }
        if let Some(Stickiness {
            sent,
            split,
            pin: Some(pin),
        }) = self.stickiness.get()
            && sent != Some(Affinity { split, pin })
            && let Some(sticky) = &plan.sticky
        {
            sticky.write(Affinity { split, pin }, headers);
        }
    }
}

impl Exchange for OpenExchange {
    fn answer(&self, status: StatusCode, headers: &mut HeaderMap, problem: &str) {
        if let Some(plan) = self.entry.get().and_then(|entry| entry.attached()) {
            self.change_response(plan, headers);
        }
        self.record
            .get()
            .inspect(|record| record.answer(status, headers, problem));
    }

    fn fail(&self, _failure: Failure) {
        self.set_pin(|| None);
        self.record.get().inspect(|record| record.fail());
    }

    fn note_instance(&self, instance: &Instance) {
        self.set_pin(|| Some(instance.pin()));
        self.record
            .get()
            .inspect(|record| record.note_instance(&instance.address));
    }

    fn note_received(&self, bytes: usize) {
        self.record
            .get()
            .inspect(|record| record.note_received(bytes));
    }

    fn note_sent(&self, bytes: usize) {
        self.record.get().inspect(|record| record.note_sent(bytes));
    }
}

impl Drop for OpenExchange {
    fn drop(&mut self) {
        let Some(record) = self.record.get() else {
            return;
        };
        let plan = self.entry.get().and_then(|entry| entry.attached::<Plan>());
        let split = plan
            .zip(self.split.get())
            .and_then(|(plan, at)| plan.splits.get(at));
        record.end(Labels {
            route: plan.map_or("", |plan| &plan.name),
            service: split.map_or("", |split| &split.slot.key().service),
            ..Labels::default()
        });
    }
}
