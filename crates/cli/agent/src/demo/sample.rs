//! The sample services of the demo, and their responses: an instance reports its health at
//! `/health`, and answers any other request with one line of text.

use hyper::StatusCode;

/// An instance of a service, without its ports.
#[derive(Debug)]
pub(super) struct Sample {
    pub(super) id: &'static str,
    pub(super) service: &'static str,
    pub(super) version: &'static str,
    pub(super) zone: &'static str,
    pub(super) health: Health,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Health {
    Passing,
    /// The instance serves requests, but its check always warns, so that there is always something
    /// to diagnose.
    Warning,
    /// The instance fails for `FAILS_FOR_S` out of every `PERIOD_S` seconds.
    Flaky,
}

impl Sample {
    /// Returns the response to a request for `path` that arrives `uptime_s` seconds after the demo
    /// started.
    pub(super) fn answer(&self, path: &str, uptime_s: u64) -> (StatusCode, String) {
        let Sample { id, version, .. } = self;
        match (self.health, path) {
            (Health::Flaky, _) if is_outage(uptime_s) => (
                StatusCode::SERVICE_UNAVAILABLE,
                format!("{id} is failing on purpose\n"),
            ),
            // An HTTP check treats the status 429 as a warning.
            (Health::Warning, "/health") => (
                StatusCode::TOO_MANY_REQUESTS,
                format!("{id} pretends that it is overloaded\n"),
            ),
            (_, "/health") => (StatusCode::OK, format!("{id} is well\n")),
            _ => (
                StatusCode::OK,
                format!("hello from {id}, version {version}\n"),
            ),
        }
    }
}

fn is_outage(uptime_s: u64) -> bool {
    (HEALTHY_FIRST_S..HEALTHY_FIRST_S + FAILS_FOR_S).contains(&(uptime_s % PERIOD_S))
}

pub(super) const SAMPLES: &[Sample] = &[
    Sample {
        id: "web-1",
        service: "web",
        version: STABLE,
        zone: "eu-a",
        health: Health::Passing,
    },
    Sample {
        id: "web-2",
        service: "web",
        version: STABLE,
        zone: "eu-b",
        health: Health::Warning,
    },
    Sample {
        id: "api-1",
        service: "api",
        version: STABLE,
        zone: "eu-a",
        health: Health::Passing,
    },
    Sample {
        id: "api-2",
        service: "api",
        version: STABLE,
        zone: "eu-b",
        health: Health::Passing,
    },
    Sample {
        id: "api-3",
        service: "api",
        version: CANARY,
        zone: "eu-a",
        health: Health::Passing,
    },
    Sample {
        id: "db",
        service: "db",
        version: STABLE,
        zone: "eu-a",
        health: Health::Passing,
    },
    Sample {
        id: "flaky",
        service: "flaky",
        version: STABLE,
        zone: "eu-b",
        health: Health::Flaky,
    },
];

/// The values of the metadata key `version`, by which the resolver selects its subsets.
pub(super) const STABLE: &str = "1";
pub(super) const CANARY: &str = "2";

/// How often the flaky service fails, and for how long.
pub(super) const PERIOD_S: u64 = 15;
pub(super) const FAILS_FOR_S: u64 = 5;
/// The flaky service is healthy for this long at first, so that the user sees it change.
const HEALTHY_FIRST_S: u64 = 5;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sample_answers_health_checks_and_other_requests() {
        for (health, path, status, text) in [
            (Health::Passing, "/", 200, "hello from a, version 2\n"),
            (Health::Passing, "/health", 200, "a is well\n"),
            (Health::Warning, "/", 200, "hello from a, version 2\n"),
            (
                Health::Warning,
                "/health",
                429,
                "a pretends that it is overloaded\n",
            ),
            (Health::Flaky, "/", 503, "a is failing on purpose\n"),
            (Health::Flaky, "/health", 503, "a is failing on purpose\n"),
        ] {
            let sample = Sample {
                id: "a",
                service: "api",
                version: CANARY,
                zone: "",
                health,
            };
            let answer = sample.answer(path, HEALTHY_FIRST_S);
            assert_eq!((answer.0.as_u16(), answer.1.as_str()), (status, text));
        }
    }

    #[test]
    fn the_flaky_sample_fails_a_third_of_the_time() {
        let bad: Vec<u64> = (0..30).filter(|second| is_outage(*second)).collect();
        assert_eq!(bad, [5, 6, 7, 8, 9, 20, 21, 22, 23, 24]);
    }
}
