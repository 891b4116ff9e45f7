//! The steps of a route, ready to run. A step is one thing that a route does to a request, such as
//! a redirect, a rate limit or a login. `RequestHandler` takes a request through them.

pub(crate) mod basic_auth;
pub(crate) mod compression;
pub(crate) mod cors;
pub(crate) mod counters;
pub(crate) mod error_pages;
pub(crate) mod forward_auth;
pub(crate) mod headers;
pub(crate) mod in_flight;
pub(crate) mod owner;
pub(crate) mod rate_limit;

use std::hash::{BuildHasher as _, RandomState};
use std::net::IpAddr;
use std::sync::LazyLock;

use hyper::header::{HeaderName, HeaderValue};
use hyper::http::request::Parts;
use hyper::{HeaderMap, StatusCode};
use tribune_balancer::matcher::host;
use tribune_balancer::proxy::{Refusal, set_path};
use tribune_routes::model::{Compression, Cors, LimitKey, Redirect, Rewrite, Rewritten, Step};

use self::basic_auth::{BasicAuth, UserFiles};
use self::counters::Counters;
use self::error_pages::ErrorPages;
use self::forward_auth::ForwardAuth;
use self::headers::{Edits, host_of};
use self::in_flight::InFlight;
use self::owner::StepOwner;
use self::rate_limit::RateLimit;
use crate::backends::Backends;

/// A configured `Step`, together with the state that it needs to run, such as its counters.
pub(crate) enum PlannedStep {
    Redirect(Redirect),
    Rewrite(Rewrite),
    RequestHeaders(Edits),
    ResponseHeaders(Edits),
    /// An allow list or a deny list, which needs no state.
    Addresses,
    RateLimit(RateLimit),
    /// A limit on the number of requests that run at the same time.
    InFlight(InFlight),
    BodyLimit {
        bytes_max: u64,
    },
    Authentication(Authentication),
    Cors(Box<Cors>),
    Compress(Box<Compression>),
    ErrorPages(Box<ErrorPages>),
    /// Refuses every request. This replaces an authentication step that could not be set up.
    Closed,
}

/// The authentication steps, which are the only steps that may have to wait.
pub(crate) enum Authentication {
    Basic(Box<BasicAuth>),
    Forward(Box<ForwardAuth>),
}

impl PlannedStep {
    /// Prepares all steps of a route or a listener.
    pub fn all_of(
        owner: StepOwner<'_>,
        backends: &mut Backends,
        user_files: &mut UserFiles,
        counters: &mut Counters,
    ) -> Vec<PlannedStep> {
        let plan = |(position, step)| {
            PlannedStep::new(step, owner, position, backends, user_files, counters)
        };
        owner.steps().iter().enumerate().map(plan).collect()
    }

    /// Prepares `step`, which is at the index `position` among the steps of `owner`.
    fn new(
        step: &Step,
        owner: StepOwner<'_>,
        position: usize,
        backends: &mut Backends,
        user_files: &mut UserFiles,
        counters: &mut Counters,
    ) -> PlannedStep {
        match step {
            Step::Redirect(redirect) => PlannedStep::Redirect(redirect.clone()),
            Step::Rewrite(rewrite) => PlannedStep::Rewrite(rewrite.clone()),
            Step::RequestHeaders(edits) => PlannedStep::RequestHeaders(Edits::of_request(edits)),
            Step::ResponseHeaders(edits) => PlannedStep::ResponseHeaders(Edits::new(edits)),
            Step::Allow(..) | Step::Deny(_) => PlannedStep::Addresses,
            Step::RateLimit(limit) => {
                PlannedStep::RateLimit(RateLimit::new(limit, counters.of(owner, position)))
            }
            Step::InFlightLimit(limit) => {
                PlannedStep::InFlight(InFlight::new(limit, counters.of(owner, position)))
            }
            Step::BodyLimit { bytes_max } => PlannedStep::BodyLimit {
                bytes_max: *bytes_max,
            },
            Step::Cors(cors) => PlannedStep::Cors(cors.clone()),
            Step::Compress(compression) => PlannedStep::Compress(Box::new(compression.clone())),
            Step::ErrorPages(pages) => {
                PlannedStep::ErrorPages(Box::new(ErrorPages::new(pages, backends)))
            }
            Step::BasicAuth(auth) => {
                let auth = BasicAuth::new(auth, owner, user_files);
                PlannedStep::Authentication(Authentication::Basic(Box::new(auth)))
            }
            Step::ForwardAuth(auth) => match ForwardAuth::new(auth, backends) {
                Ok(auth) => PlannedStep::Authentication(Authentication::Forward(Box::new(auth))),
                Err(error) => {
                    tracing::warn!(
                        origin = %owner,
                        %error,
                        "a route refuses all requests: correct the settings of its authentication \
                         server"
                    );
                    PlannedStep::Closed
                }
            },
        }
    }
}

/// Rewrites the path of a request.
pub(crate) fn rewrite(rewrite: &Rewrite, head: &mut Parts) -> Result<(), Refusal> {
    let rewritten = rewrite.apply(head.uri.path());
    let rewritten =
        rewritten.map_err(|error| Refusal::new(StatusCode::BAD_REQUEST, error.to_string()))?;
    let Some(Rewritten { path, header }) = rewritten else {
        return Ok(());
    };
    if let Some((name, value)) = header
        && let Ok(value) = HeaderValue::try_from(value.into_bytes())
    {
        headers::set(&mut head.headers, HeaderName::from_static(name), value);
    }
    set_path(head, path)
}

/// Builds the response for a client whose address an allow list or a deny list refuses.
pub(crate) fn forbidden() -> Refusal {
    Refusal::new(
        StatusCode::FORBIDDEN,
        "this route is not available from your address",
    )
}

/// Returns the key under which a request is counted by the limit with the id `limit_id`. Requests
/// with the same key share one allowance. The hash is seeded randomly, so clients cannot predict
/// it.
///
/// `client` is the address that [`LimitKey::address_source`] asks for.
/// If the limit is per header and the header is missing, the client's address is used. An IPv6 /64
/// counts as one client, because one subscriber usually has the whole block.
fn limit_key(per: &LimitKey, limit_id: u64, client: IpAddr, headers: &HeaderMap) -> u64 {
    static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);
    let by_client = || match client.to_canonical() {
        IpAddr::V4(address) => HASHER.hash_one((limit_id, address)),
        IpAddr::V6(address) => {
            let network = address.to_bits() >> 64;
            HASHER.hash_one((limit_id, network))
        }
    };
    match per {
        LimitKey::Route => limit_id,
        LimitKey::Address(_) => by_client(),
        LimitKey::Host => {
            HASHER.hash_one((limit_id, host::name(host_of(headers)).to_ascii_lowercase()))
        }
        LimitKey::Header(name) => headers
            .get(name)
            .map_or_else(by_client, |value| HASHER.hash_one((limit_id, value))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_is_an_ipv4_address_or_an_ipv6_network() {
        let key = |client: &str| {
            limit_key(
                &LimitKey::Address(Default::default()),
                1,
                client.parse().unwrap(),
                &HeaderMap::new(),
            )
        };
        assert_eq!(key("2001:db8:0:1::1"), key("2001:db8:0:1:ffff::2"));
        assert_ne!(key("2001:db8:0:1::1"), key("2001:db8:0:2::1"));
        assert_eq!(key("::ffff:10.0.0.1"), key("10.0.0.1"));
        assert_ne!(key("::ffff:10.0.0.1"), key("::ffff:10.0.0.2"));
    }
}
