//! The state that lasts until a request or a TCP connection ends: its log record, its permits, and
//! the changes that its route makes to the response. A request that needs none of this has no
//! exchange.
//!
//! A route divides its traffic among backends, called splits. A sticky cookie ties a client to one
//! split and to one instance, which it identifies by a hash called the pin.

use std::cell::{Cell, OnceCell, RefCell, RefMut};
use std::rc::Rc;

use hyper::header::{HeaderValue, SET_COOKIE};
use hyper::{HeaderMap, StatusCode};
use tribune_balancer::Instance;
use tribune_balancer::proxy::router::{
    BodyEncoder, Exchange, Substitute, SubstituteError, Substitutes,
};
use tribune_balancer::proxy::{Failure, Refusal, remove_headers_if};
use tribune_request_log::{Labels, Record};
use tribune_routes::probe::Stage;
use tribune_routes::table::Entry;

use crate::chain::Chain;
use crate::middlewares::error_pages::OriginalRequest;
use crate::middlewares::headers::{add_to_vary, cookie_name};
use crate::middlewares::in_flight::Permit;
use crate::middlewares::{PlannedStep, compression, cors};
use crate::plan::Plan;
use crate::probe;
use crate::sticky::Affinity;
use crate::trailers::controls_header;

#[derive(Default)]
pub(crate) struct OpenExchange {
    /// The route that the request has matched, with the middlewares of its listener.
    chain: OnceCell<Chain>,
    /// The number of the chain's steps (middleware such as authentication or header edits), up to
    /// and including the last one that the request has reached and that edits the response.
    /// Only those steps get to edit the response, in reverse order.
    reached_step_count: Cell<usize>,
    /// True if the client uses TLS, either to this balancer or to a proxy in front of it.
    is_secure: Cell<bool>,
    /// The permits that this request holds from limits on concurrent requests. They are released
    /// when the request ends.
    permits: RefCell<Vec<Permit>>,
    stickiness: Cell<Option<Stickiness>>,
    /// The request's record for the log, which is completed when the exchange is dropped.
    record: OnceCell<Record>,
    /// A route may divide its traffic among several backends. This is the index of the backend that
    /// gets the request, which is kept for the log and the sticky cookie.
    split: Cell<Option<usize>>,
    /// The index of the backend that was chosen for a retry. It replaces `split` once one of that
    /// backend's instances is tried.
    next_split: Cell<Option<usize>>,
    /// True if the request is a probe from `tribune why url -try`. Its response then says how far
    /// the request got.
    is_probe: Cell<bool>,
    /// What middlewares have saved about the request for use with the response. It is allocated
    /// only when one of them needs it.
    notes: OnceCell<Box<RefCell<ResponseNotes>>>,
}

/// What middlewares have saved about a request, because they need it for the response.
#[derive(Default)]
pub(crate) struct ResponseNotes {
    /// The request's `Origin` header, for CORS.
    pub origin: Option<HeaderValue>,
    pub accepts_gzip: bool,
    /// The request as it was when it reached the first middleware for error pages.
    pub original: Option<OriginalRequest>,
    /// The `Set-Cookie` values that authentication servers have sent for the client.
    pub cookies: Vec<HeaderValue>,
    /// The index of the step that has asked for an error page.
    substituting_step: usize,
}

/// What a request's sticky cookie asked for, and where the request really went. If the two differ,
/// the response sets a new cookie.
#[derive(Clone, Copy)]
struct Stickiness {
    /// The backend and the instance that the client's sticky cookie asks for.
    sent: Option<Affinity>,
    /// The hash by which the sticky cookie will name the instance that is serving the request.
    /// `None` if no instance has been tried yet, or if the last one has failed.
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

    pub fn set_next_split(&self, position: usize) {
        self.next_split.set(Some(position));
    }

    pub fn mark_as_probe(&self) {
        self.is_probe.set(true);
    }

    /// Returns how far the request got, for the response to a probe from `tribune why url -try`.
    fn stage(&self) -> Stage {
        match self.route() {
            Some(_) if self.split.get().is_some() => Stage::Instance,
            Some(entry) if !entry.route.is_closed() => Stage::Middleware,
            _ => Stage::Route,
        }
    }

    pub fn set_chain(&self, chain: &Chain) {
        self.chain.get_or_init(|| chain.clone());
    }

    fn route(&self) -> Option<&Entry> {
        self.chain.get().map(|chain| &*chain.route)
    }

    /// Arranges for the chain's steps (its middleware) from the index `position` down to 0 to edit
    /// the response. This only records the position: `answer` makes the edits once the response is
    /// ready.
    ///
    /// The position is that of a step which the request has reached. So if some step refuses the
    /// request, the steps after it do not edit the response.
    pub fn apply_response_steps_from(&self, position: usize, is_secure: bool) {
        self.reached_step_count.set(position + 1);
        self.is_secure.set(is_secure);
    }

    pub fn notes(&self) -> RefMut<'_, ResponseNotes> {
        self.notes.get_or_init(Box::default).borrow_mut()
    }

    pub fn hold(&self, permit: Permit) {
        self.permits.borrow_mut().push(permit);
    }

    /// Enables the sticky cookie for this request. `sent` is the client's cookie. The response sets
    /// a new cookie if the chosen backend or instance differs from `sent`.
    pub fn stick(&self, sent: Option<Affinity>) {
        self.stickiness.set(Some(Stickiness { sent, pin: None }));
    }

    /// Records which instance the sticky cookie should name. `pin` is called only if the request
    /// uses such a cookie.
    fn set_pin(&self, pin: impl FnOnce() -> Option<u64>) {
        if let Some(stickiness) = self.stickiness.get() {
            self.stickiness.set(Some(Stickiness {
                pin: pin(),
                ..stickiness
            }));
        }
    }

    /// Returns the steps that may edit the response with their indexes, the last one first.
    fn response_steps(&self) -> impl Iterator<Item = (usize, &PlannedStep)> {
        let indexes = (0..self.reached_step_count.get()).rev();
        indexes.filter_map(|index| Some((index, self.chain.get()?.step(index).ok()??.planned)))
    }

    fn apply_response_steps(&self, headers: &mut HeaderMap) {
        if let Some(notes) = self.notes.get() {
            set_cookies(headers, &notes.borrow().cookies);
        }
        for (_, step) in self.response_steps() {
            match step {
                PlannedStep::ResponseHeaders(edits) => {
                    edits.apply_to_response(headers, self.is_secure.get());
                }
                PlannedStep::Cors(cors) => {
                    cors::apply_to_response(cors, self.notes().origin.as_ref(), headers);
                }
                PlannedStep::Compress(_) if self.notes().accepts_gzip => {
                    add_to_vary(headers, "Accept-Encoding");
                }
                _ => {}
            }
        }
    }

    fn write_sticky_cookie(&self, headers: &mut HeaderMap) {
        let Some(stickiness) = self.stickiness.get() else {
            return;
        };
        let (Some(split), Some(pin)) = (self.split.get(), stickiness.pin) else {
            return;
        };
        let chosen = Affinity { split, pin };
        if stickiness.sent != Some(chosen)
            && let Some(plan) = self.route().and_then(Entry::attached::<Plan>)
            && let Some(sticky) = &plan.sticky
        {
            sticky.write(chosen, headers);
        }
    }
}

/// Prepares the headers of the request for an error page. Removes those that the middlewares after
/// the one for error pages would have set or removed, so that a client cannot forge them.
///
/// # Errors
/// Fails if a step has not been prepared. The headers are then unsafe to send.
fn remove_controlled_headers(headers: &mut HeaderMap, chain: &Chain) -> Result<(), Refusal> {
    let mut is_after_pages = false;
    for step in chain.steps() {
        let step = step?.planned;
        if is_after_pages {
            remove_headers_if(headers, |name| {
                name != "host" && controls_header(step, name)
            });
        }
        is_after_pages |= matches!(step, PlannedStep::ErrorPages(_));
    }
    Ok(())
}

/// Adds cookies to a response, in place of any that have the same names.
fn set_cookies(headers: &mut HeaderMap, cookies: &[HeaderValue]) {
    if cookies.is_empty() {
        return;
    }
    let is_replaced = |old| {
        cookies
            .iter()
            .any(|new| cookie_name(new) == cookie_name(old))
    };
    let kept = headers
        .get_all(SET_COOKIE)
        .into_iter()
        .filter(|old| !is_replaced(old));
    let all: Vec<HeaderValue> = kept.chain(cookies).cloned().collect();
    headers.remove(SET_COOKIE);
    for cookie in all {
        drop(headers.try_append(SET_COOKIE, cookie));
    }
}

impl Substitutes for OpenExchange {
    fn substitute(&self, status: StatusCode) -> Option<Box<Substitute>> {
        let mut notes = self.notes.get()?.borrow_mut();
        let original = notes.original.as_ref()?;
        let (index, mut substitute) =
            self.response_steps().find_map(|(index, step)| match step {
                PlannedStep::ErrorPages(pages) => {
                    Some((index, pages.substitute(status, original)?))
                }
                _ => None,
            })?;
        remove_controlled_headers(&mut substitute.head.headers, self.chain.get()?).ok()?;
        notes.substituting_step = index;
        Some(Box::new(substitute))
    }

    fn note_substitution(&self, failure: Option<&SubstituteError>) {
        let index = self.notes().substituting_step;
        let Some(reason) = failure else {
            // The error page comes from the middleware at `index`, so only the middlewares before
            // that one get to edit it.
            self.reached_step_count.set(index);
            return;
        };
        let step = self.response_steps().find(|(own, _)| *own == index);
        if let Some((_, PlannedStep::ErrorPages(pages))) = step {
            pages.warn(reason);
        }
    }
}

impl Exchange for OpenExchange {
    fn encoder(
        &self,
        status: StatusCode,
        headers: &mut HeaderMap,
        body_bytes: Option<u64>,
    ) -> Option<Box<dyn BodyEncoder>> {
        if !self.notes.get()?.borrow().accepts_gzip {
            return None;
        }
        self.response_steps().find_map(|(_, step)| match step {
            PlannedStep::Compress(wanted) => {
                compression::begin(wanted, status, headers, body_bytes)
            }
            _ => None,
        })
    }

    fn answer(&self, status: StatusCode, headers: &mut HeaderMap, problem: &str) {
        self.apply_response_steps(headers);
        self.write_sticky_cookie(headers);
        if self.is_probe.get() {
            probe::describe(self.stage(), problem, headers);
        }
        if let Some(record) = self.record.get() {
            record.answer(status, headers, problem);
        }
    }

    fn fail(&self, _failure: Failure) {
        self.set_pin(|| None);
        if let Some(record) = self.record.get() {
            record.fail();
        }
    }

    fn note_instance(&self, instance: &Instance) {
        if let Some(position) = self.next_split.take() {
            self.set_split(position);
        }
        self.set_pin(|| Some(instance.pin()));
        if let Some(record) = self.record.get() {
            record.note_instance(&instance.address);
        }
    }

    fn note_received(&self, bytes: usize) {
        if let Some(record) = self.record.get() {
            record.note_received(bytes);
        }
    }

    fn note_sent(&self, bytes: usize) {
        if let Some(record) = self.record.get() {
            record.note_sent(bytes);
        }
    }
}

impl Drop for OpenExchange {
    fn drop(&mut self) {
        let Some(record) = self.record.get() else {
            return;
        };
        let plan = self.route().and_then(|entry| entry.attached::<Plan>());
        let split = plan
            .zip(self.split.get())
            .and_then(|(plan, position)| plan.splits.get(position));
        record.end(Labels {
            route: plan.map_or("", |plan| &plan.name),
            service: split.map_or("", |split| &split.slot.key().service),
            ..Labels::default()
        });
    }
}
