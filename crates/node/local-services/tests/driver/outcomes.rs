//! What the driver reports about anti-entropy and checks.

use tribune_reporting::{Cause, Outcomes, Part, TokenUse};
use tribune_state::acl::Denial;

use super::*;

const WITH_TOKEN: &str = r#"{"ID":"web1","Name":"web","Token":"secret"}"#;

/// No probe can be run.
struct Obstructed;

impl Prober for Obstructed {
    fn probe(&self, _: ProbeRequest) -> BoxFuture<'static, ProbeOutcome> {
        let outcome = ProbeOutcome {
            obstacle: Some(Cause::FileMissing),
            ..ProbeOutcome::new(CheckStatus::Critical, "no such file".into())
        };
        Box::pin(async { outcome })
    }
}

struct Observed {
    agent: Agent,
    outcomes: Outcomes,
    name_holder: watch::Sender<Option<std::net::SocketAddr>>,
}

impl Observed {
    fn start() -> Observed {
        let cluster = Arc::new(OneServer::default());
        let shutdown = CancellationToken::new();
        let mut tasks = JoinSet::new();
        let outcomes = Outcomes::default();
        let name_holder = watch::Sender::default();
        let links = AgentLinks {
            outcomes: outcomes.clone(),
            name_holder: name_holder.subscribe(),
            ..AgentLinks::default()
        };
        let local = Local::start(
            settings(),
            None,
            cluster.clone(),
            links,
            Arc::new(Obstructed),
            shutdown.clone(),
            &mut tasks,
        );
        let agent = Agent {
            local: local.unwrap(),
            cluster,
            shutdown,
            tasks,
        };
        Observed {
            agent,
            outcomes,
            name_holder,
        }
    }

    fn fail_writes(&self, error: Option<ClusterError>) {
        *self.agent.cluster.write_error.lock().unwrap() = error;
    }

    /// Returns the part, service and cause of each activity that is failing after `seconds`.
    async fn failing_after(&self, seconds: u64) -> Vec<(Part, String, Cause)> {
        let mut ticks = tokio::time::interval(Duration::from_secs(1));
        for _ in 0..=seconds {
            ticks.tick().await;
            self.outcomes.sample();
        }
        let activities = self.outcomes.activities().into_iter();
        let failing = activities.filter(|report| report.is_failing());
        let described = failing.map(|report| {
            let cause = report.last_failure.unwrap().failure.cause;
            (report.activity.part, report.activity.service, cause)
        });
        described.collect()
    }
}

#[tokio::test(start_paused = true)]
async fn a_refused_token_is_reported_for_its_service_until_it_works() {
    let observed = Observed::start();
    assert_eq!(observed.failing_after(10).await, []);

    observed.fail_writes(Some(Denial::UnknownToken.into()));
    observed.agent.register(WITH_TOKEN).await;
    let cause = Cause::TokenNotFound {
        token: TokenUse::Registration,
    };
    let expected = [(Part::AntiEntropy, "web".to_owned(), cause)];
    assert_eq!(observed.failing_after(7).await, expected);
    assert_eq!(observed.failing_after(200).await, expected);

    observed.fail_writes(None);
    assert_eq!(observed.failing_after(7).await, []);
}

#[tokio::test(start_paused = true)]
async fn neither_a_missing_leader_nor_its_disk_is_blamed_on_the_agent() {
    let observed = Observed::start();
    observed.fail_writes(Some(ClusterError::NoLeader));
    observed.agent.register(WITH_TOKEN).await;
    assert_eq!(observed.failing_after(60).await, []);

    observed.fail_writes(Some(ClusterError::DiskFull));
    let expected = [(Part::AntiEntropy, String::new(), Cause::Unknown)];
    assert_eq!(observed.failing_after(25).await, expected);

    observed.fail_writes(None);
    assert_eq!(observed.failing_after(17).await, []);
}

#[tokio::test(start_paused = true)]
async fn a_check_that_cannot_run_is_reported_until_it_is_removed() {
    let observed = Observed::start();
    observed.agent.register(BODY).await;
    let expected = [(Part::Checks, "s".to_owned(), Cause::FileMissing)];
    assert_eq!(observed.failing_after(17).await, expected);

    let removal = Request::DeregisterService("s".into());
    observed.agent.local.request(removal).await.unwrap();
    assert_eq!(observed.failing_after(1).await, []);
}

#[tokio::test(start_paused = true)]
async fn only_a_lasting_conflict_over_the_name_is_reported() {
    let observed = Observed::start();
    let holder = ([10, 0, 0, 9], 8301).into();
    observed.name_holder.send_replace(Some(holder));
    assert_eq!(observed.failing_after(9).await, []);
    let expected = [(Part::Join, String::new(), Cause::NameTaken)];
    assert_eq!(observed.failing_after(5).await, expected);

    observed.name_holder.send_replace(None);
    assert_eq!(observed.failing_after(1).await, []);
}
