//! Problems that agents and balancers report about their own requests and jobs.

use tribune_diagnosis::report::{UncheckedReason, Verdict};
use tribune_outcomes::balancer::{BalancerState, REFUSED_REPORTS};
use tribune_outcomes::{
    Activity, ActivityReport, Cause, Counts, Failing, Failure, KnownReport, LastFailure, Part,
    Report, Reporter, ReporterKind, TokenUse,
};
use tribune_state::catalog::Deregister;

use super::*;

impl World {
    /// Adds the report of an activity whose last ten attempts have failed, the last one just now.
    pub fn report(
        &mut self,
        node: &str,
        part: Part,
        service: &str,
        cause: Cause,
    ) -> &mut ActivityReport {
        let recent = Counts {
            attempts: 10,
            failures: 10,
        };
        let activity = ActivityReport {
            activity: Activity::of(part).for_service(service).named("name"),
            minute: recent,
            has_succeeded: false,
            last_failure: Some(LastFailure {
                failure: Failure::new(cause, &"raw error"),
                age_ms: 0,
            }),
            failing: Some(Failing {
                age_ms: 6000,
                recent,
            }),
        };
        let reporter = Reporter::agent(node, [10, 0, 0, 1].into());
        self.outcomes.reports.push(KnownReport {
            report: Arc::new(Report::new(reporter, vec![activity], Vec::new())),
            age_ms: 0,
            is_silent: false,
        });
        self.last_report().activities.last_mut().unwrap()
    }

    fn last_report(&mut self) -> &mut Report {
        Arc::make_mut(&mut self.outcomes.reports.last_mut().unwrap().report)
    }

    fn run_agents(&mut self, names: &[&str]) {
        let agent = |name: &&str| RunningAgent {
            name: (*name).to_owned(),
            is_server: name.starts_with('s'),
            ..RunningAgent::default()
        };
        self.agents = names.iter().map(agent).collect();
    }

    pub fn remove_node(&mut self, node: &str) {
        let removal = Deregister {
            node: node.into(),
            ..Deregister::default()
        };
        self.write(Command::Catalog(CatalogCommand::Deregister(removal)));
    }

    pub fn ids(&mut self) -> Vec<String> {
        let problems = self.diagnose().problems.into_iter();
        problems.map(|problem| problem.id).collect()
    }
}

#[test]
fn failing_requests_are_one_problem_for_a_service_even_without_a_known_cause() {
    let mut world = World::formed();
    world.set_instance("n1", "shop", "passing");
    world.report("n2", Part::Route, "shop", Cause::Unknown);
    world.report("n3", Part::Route, "shop", Cause::Unknown);
    let problem = world.expect(&["critical: Requests for shop fail at a load balancer on n2, n3."]);
    assert_eq!(problem.id, "requests-failing/shop");
    assert_eq!((problem.attempts, problem.failures), (20, 20));
    assert_eq!(
        (&*problem.cause, &*problem.error),
        ("raw error", "raw error")
    );
    assert_eq!(
        problem.next_step,
        "The log of the load balancer on each of these nodes has the details."
    );
}

#[test]
fn the_start_of_a_problem_does_not_move_with_the_age_of_its_report() {
    let mut world = World::formed();
    world.set_instance("n1", "shop", "passing");
    world.report("n2", Part::Route, "shop", Cause::Unknown);
    let since = world.diagnose().problems[0].since;
    world.outcomes.reports[0].age_ms = 1000;
    assert_eq!(world.diagnose().problems[0].since, since);
}

#[test]
fn requests_are_critical_once_half_of_them_fail() {
    for (failures, verdict) in [(4, Verdict::Warning), (5, Verdict::Critical)] {
        let mut world = World::formed();
        let activity = world.report("n1", Part::HttpApi, "", Cause::Overloaded);
        activity.failing.as_mut().unwrap().recent.failures = failures;
        assert_eq!(world.diagnose().status, verdict);
    }
}

#[test]
fn requests_stay_critical_while_a_quarter_of_them_fails() {
    let mut world = World::formed();
    world.report("n1", Part::Route, "web", Cause::TimedOut);
    let verdicts = [4, 5, 4, 3, 2, 4].map(|failures| {
        let failing = world.last_report().activities[0].failing.as_mut();
        failing.unwrap().recent.failures = failures;
        world.diagnose().status == Verdict::Critical
    });
    assert_eq!(verdicts, [false, true, true, true, false, false]);
}

#[test]
fn all_effects_of_a_balancers_deleted_token_end_with_it() {
    let mut world = World::formed();
    world.run_agents(&["n1"]);
    let token = TokenUse::Request;
    world.report("n1", Part::ApiAccess, "", Cause::TokenNotFound { token });
    world.report("n1", Part::Route, "web", Cause::Unknown);
    let token = TokenUse::Balancer;
    world.report(
        "n1",
        Part::BalancerUpdates,
        "",
        Cause::TokenNotFound { token },
    );
    world.last_report().reporter.kind = ReporterKind::Balancer;
    assert_eq!(world.ids(), ["balancer-failing/n1/name"]);

    world.outcomes.reports.pop();
    world.expect(&[]);
    // The balancer has not read this service again yet.
    world.now_ms += 5000;
    world.outcomes.reports[0].age_ms = 5000;
    world.expect(&[]);
}

#[test]
fn dns_that_finds_nothing_is_compared_with_the_catalog() {
    let mut world = World::formed();
    world.set_instance("n1", "web", "passing");
    world.report("n2", Part::Dns, "web", Cause::NoInstance);
    let problem = world.expect(&["critical: DNS lookups of web fail on n2."]);
    assert_eq!(problem.reason, Reason::InstancesNotFound { passing: 1 });

    world.set_instance("n1", "web", "critical");
    let problem = world.expect(&["critical: web has no healthy instance."]);
    assert_eq!(problem.requests[0].part, Part::Dns);
    assert_eq!(problem.requests[0].failures, 10);
}

#[test]
fn a_route_is_explained_by_a_lost_node_but_not_by_an_instance_that_it_avoids() {
    let mut world = World::formed();
    world.set_instance("n1", "web", "passing");
    world.set_instance("n2", "web", "critical");
    world.report("n3", Part::Route, "web", Cause::TimedOut);
    assert_eq!(world.ids(), ["requests-failing/web", "service-failing/web"]);
    world.set_node("n2", "serfHealth", "critical");
    assert_eq!(world.ids(), ["node-lost/n2"]);
}

#[test]
fn a_lost_node_does_not_explain_the_error_responses_of_other_instances() {
    for (part, id) in [
        (Part::Route, "requests-failing/web"),
        (Part::MeshCalls, "calls-failing/web"),
    ] {
        let mut world = world_with_one_of_two_nodes_lost();
        world.report("n3", part, "web", Cause::Unreachable);
        assert_eq!(world.ids(), ["node-lost/n1"]);
        world.report("n4", part, "web", Cause::ErrorStatus { status: 500 });
        assert_eq!(world.ids(), ["node-lost/n1", id]);
    }

    let mut world = world_with_one_of_two_nodes_lost();
    world.fail_calls("shop", "web").cause = FailureCause::Unreachable;
    assert_eq!(world.ids(), ["node-lost/n1"]);
    world.fail_calls("blog", "web").cause = FailureCause::ErrorResponses;
    assert_eq!(world.ids(), ["node-lost/n1", "calls-failing/web"]);
}

/// `web` runs on n1, which is lost, and on n2.
pub fn world_with_one_of_two_nodes_lost() -> World {
    let mut world = World::formed();
    world.set_with_sidecar("n1", "web", "passing");
    world.set_with_sidecar("n2", "web", "passing");
    world.set_node("n1", "serfHealth", "critical");
    world
}

#[test]
fn failing_requests_make_planned_work_critical() {
    let mut world = World::formed();
    world.set_instance("n1", "web", "passing");
    world.set_node("n1", "_node_maintenance", "critical");
    world.report("n2", Part::Route, "web", Cause::NoInstance);
    world.expect(&["critical: The node n1 is in maintenance."]);
}

#[test]
fn a_service_is_missing_while_callers_ask_for_it_unless_it_never_existed() {
    for (part, has_succeeded, total) in [
        (Part::Route, false, 1),
        (Part::MeshCalls, false, 1),
        (Part::Dns, true, 1),
        (Part::Dns, false, 0),
        (Part::ApiLookups, true, 1),
        (Part::ApiLookups, false, 0),
    ] {
        let mut world = World::formed();
        world
            .report("n2", part, "shop", Cause::NoInstance)
            .has_succeeded = has_succeeded;
        assert_eq!(world.ids(), ["service-missing/shop"][..total], "{part:?}");
    }
}

#[test]
fn an_empty_list_from_the_api_is_not_a_problem_while_the_service_has_instances() {
    let mut world = World::formed();
    world.set_instance("n1", "shop", "passing");
    world
        .report("n2", Part::ApiLookups, "shop", Cause::NoInstance)
        .has_succeeded = true;
    world.expect(&[]);
}

#[test]
fn a_new_server_learns_from_the_others_that_a_service_has_existed() {
    let mut world = World::formed();
    world.report("n2", Part::Dns, "shop", Cause::NoInstance);
    world.outcomes.missing_services = vec!["shop".to_owned()];
    assert_eq!(world.ids(), ["service-missing/shop"]);
    world.outcomes.missing_services.clear();
    assert_eq!(world.ids(), ["service-missing/shop"]);
}

#[test]
fn a_removed_service_is_remembered_wherever_its_name_sorts() {
    let services = ["api", "db", "web"];
    for removed in services {
        let mut world = World::formed();
        for service in services {
            let node = if service == removed { "n1" } else { "n2" };
            world.set_instance(node, service, "passing");
        }
        world.expect(&[]);
        world.remove_node("n1");
        for name in [removed, "never"] {
            world.report("n2", Part::Dns, name, Cause::NoInstance);
        }
        assert_eq!(world.ids(), [format!("service-missing/{removed}")]);
    }
}

#[test]
fn removing_a_crashed_service_repairs_nothing() {
    let mut world = World::formed();
    world.set_instance("n1", "shop", "critical");
    world.report("n2", Part::Dns, "shop", Cause::NoInstance);
    world.fail_calls("web", "shop");
    assert_eq!(world.ids(), ["service-failing/shop"]);
    world.remove_node("n1");
    let problem = world.expect(&["critical: shop is missing."]);
    assert_eq!(problem.callers.names, ["web"]);
    assert_eq!(problem.reason, Reason::NodeLeft { node: "n1".into() });

    world.set_node("n1", "serfHealth", "passing");
    assert_eq!(world.diagnose().problems[0].reason, Reason::NotInCatalog);
}

#[test]
fn after_an_election_a_failure_counts_only_if_it_happens_again() {
    let mut world = World::formed();
    let with_leader = world.leader.clone();
    world.leader = LeaderFacts::absent(Reason::Electing.into());
    world.report("n1", Part::AntiEntropy, "", Cause::NoLeader);
    assert_eq!(world.ids(), ["no-leader"]);

    world.leader = with_leader;
    world.expect(&[]);
    world.now_ms += 30_000;
    world.outcomes.reports[0].age_ms = 30_000;
    world.expect(&[]);
    world.outcomes.reports[0].age_ms = 0;
    assert_eq!(world.ids(), ["agent-failing/n1/anti-entropy"]);
}

#[test]
fn a_server_that_has_missed_a_cause_does_not_report_its_aftermath() {
    let token = TokenUse::Balancer;
    let [mut observer, mut other] = [World::formed(), World::formed()];
    for world in [&mut observer, &mut other] {
        world.report("n1", Part::Route, "shop", Cause::TokenNotFound { token });
    }
    observer.report("n1", Part::BalancerUpdates, "", Cause::Unknown);
    assert_eq!(observer.ids(), ["balancer-failing/n1/name"]);
    assert_eq!(observer.repairs_to_share, []);
    observer.outcomes.reports.pop();
    observer.expect(&[]);

    other.outcomes.repairs = observer.repairs_to_share;
    other.expect(&[]);
    assert_eq!(other.repairs_to_share, []);

    // The requests fail again.
    other.now_ms += 7000;
    other.outcomes.repairs[0].age_ms += 7000;
    assert_eq!(other.ids(), ["requests-failing/shop"]);
}

#[test]
fn a_server_that_starts_under_an_old_leader_takes_nothing_for_aftermath() {
    for (leader_age_ms, total) in [(0, 0), (60_000, 1)] {
        let mut world = World::new();
        world.outcomes.leader_age_ms = leader_age_ms;
        world.report("n1", Part::Dns, "", Cause::TimedOut);
        assert_eq!(world.diagnose().total, total);
    }
}

/// A `tribune lb` has reported through the agent on n1, which has then left.
fn world_with_a_balancer_without_its_agent() -> World {
    let mut world = World::formed();
    world.report("n1", Part::BalancerUpdates, "", Cause::ConnectionRefused);
    let report = world.last_report();
    report.reporter.kind = ReporterKind::Balancer;
    report.balancers.push(BalancerState {
        address: "name".to_owned(),
        delays: vec!["cannot follow the catalog".to_owned()],
        ..BalancerState::default()
    });
    world
}

#[test]
fn a_balancer_whose_agent_has_left_is_a_warning_until_the_agent_is_back() {
    let mut world = world_with_a_balancer_without_its_agent();
    world.outcomes.reports[0].is_silent = true;
    let summary = "warning: The load balancer at name on n1 has stopped reporting.";
    assert_eq!(world.expect(&[summary]).reason, Reason::AgentLeft);

    world.run_agents(&["n1"]);
    world.expect(&[]);
    world.now_ms += 11_000;
    assert_eq!(world.diagnose().status, Verdict::Critical);
}

#[test]
fn a_balancer_that_may_have_been_removed_with_its_agent_is_soon_forgotten() {
    let mut world = world_with_a_balancer_without_its_agent();
    world.outcomes.reports[0].is_silent = true;
    world.outcomes.reports[0].age_ms = 119_000;
    assert_eq!(world.ids(), ["reports-missing/n1/name"]);
    world.outcomes.reports[0].age_ms = 120_000;
    world.expect(&[]);

    // If the agent returns after all, the balancer has time for its next report.
    world.run_agents(&["n1"]);
    world.expect(&[]);
}

#[test]
fn a_short_restart_of_its_agent_is_no_problem_of_a_balancer() {
    let mut world = world_with_a_balancer_without_its_agent();
    world.expect(&[]);
    world.run_agents(&["n1"]);
    world.expect(&[]);
    world.now_ms += 4000;
    world.expect(&[]);
    world.now_ms += 6000;
    assert_eq!(world.ids(), ["balancer-failing/n1/name"]);
}

#[test]
fn a_balancer_that_may_not_report_is_a_caveat() {
    let mut world = World::formed();
    let refusals = world.report("n1", Part::ApiAccess, "", Cause::Unknown);
    refusals.activity.name = REFUSED_REPORTS.to_owned();
    let diagnosis = world.diagnose();
    assert_eq!(diagnosis.status, Verdict::Well);
    assert_eq!(
        diagnosis.caveats[0].summary,
        "services: a load balancer on n1 may not report its failures; its log says why"
    );
}

#[test]
fn the_first_client_agent_to_notice_the_jump_of_a_single_server_is_not_blamed() {
    let mut world = World::formed();
    world.run_agents(&["s1", "n1", "n2"]);
    world.report("n1", Part::Clock, "", Cause::ClockOffset { seconds: -300 });
    world.expect(&[]);
    world.outcomes.reports[0].age_ms = 2000;
    assert_eq!(world.ids(), ["clock-differs/n1"]);
}

#[test]
fn a_balancer_without_a_usable_token_explains_its_other_refused_requests() {
    let mut world = World::formed();
    let token = TokenUse::Request;
    world.report("n1", Part::ApiAccess, "", Cause::PermissionDenied { token });
    let token = TokenUse::Balancer;
    let refusals = world.report("n1", Part::ApiAccess, "", Cause::PermissionDenied { token });
    refusals.activity.name = REFUSED_REPORTS.to_owned();
    world.expect(&["warning: A load balancer on n1 has no usable token."]);
}

#[test]
fn the_failures_of_a_node_that_lack_the_same_thing_are_one_problem() {
    let mut world = World::formed();
    for part in [Part::Checks, Part::Listener, Part::Disk, Part::ApiAccess] {
        world.report("n1", part, "", Cause::TooManyOpenFiles);
    }
    let token = TokenUse::Agent;
    for part in [Part::Certificate, Part::AntiEntropy] {
        world.report("n2", part, "", Cause::TokenNotFound { token });
    }
    world.report("n2", Part::Dns, "web", Cause::TokenNotFound { token });
    assert_eq!(
        world.ids(),
        ["token-refused/n2", "agent-failing/n1/listener"]
    );
}

#[test]
fn a_check_that_cannot_run_is_a_problem_of_its_service() {
    let mut world = World::formed();
    world.set_instance("n1", "web", "critical");
    world.report("n1", Part::Checks, "web", Cause::FileMissing);
    assert_eq!(world.ids(), ["service-failing/web"]);
}

#[test]
fn the_refused_token_of_a_service_names_that_service() {
    let mut world = World::formed();
    let token = TokenUse::Registration;
    world.report(
        "n1",
        Part::AntiEntropy,
        "web",
        Cause::TokenNotFound { token },
    );
    let problem = world.diagnose().problems.remove(0);
    assert_eq!(problem.affected.names, ["web"]);
    assert_eq!(problem.command, "tribune why service web");
}

#[test]
fn the_expired_certificate_of_a_server_explains_the_agents_that_it_cuts_off() {
    let mut world = World::formed();
    world.run_agents(&["s1", "n1"]);
    world.agents[1].cut_off = Some(Cause::CertificateInvalid);
    assert!(world.diagnose().problems[0].next_step.contains("clock"));
    world.agents[0].certificate_end = Some("2025-12-31".to_owned());
    assert_eq!(world.ids(), ["certificate-expiring/2025-12-31"]);
}

#[test]
fn calls_are_counted_at_the_caller_and_explained_at_the_destination() {
    let mut world = World::formed();
    world.set_with_sidecar("n2", "db", "passing");
    world.report("n1", Part::MeshCalls, "db", Cause::ConnectionLost);
    let inbound = world.report("n2", Part::MeshCalls, "db", Cause::ConnectionRefused);
    inbound.activity.is_inbound = true;
    let problem = world.expect(&["critical: Calls to db fail."]);
    assert_eq!((problem.attempts, problem.failures), (10, 10));
    assert_eq!(problem.reason, Reason::Observed(Cause::ConnectionRefused));
}

#[test]
fn a_service_of_another_datacenter_is_not_looked_up_in_this_catalog() {
    let mut world = World::formed();
    let remote = world.report("n1", Part::Route, "shop", Cause::NoInstance);
    remote.activity.datacenter = "west".to_owned();
    let problem = world.expect(&["critical: Requests for shop in west fail on n1."]);
    assert_eq!(problem.id, "requests-failing/shop@west");
    assert_eq!(problem.command, "tribune why service -datacenter=west shop");

    world.last_report().activities[0].activity.datacenter = "east".to_owned();
    assert_eq!(world.ids(), ["service-missing/shop"]);
}

#[test]
fn the_next_step_points_to_the_party_that_does_not_answer() {
    for (part, service, cause, words) in [
        (
            Part::Route,
            "web",
            Cause::TimedOut,
            "the instance in the error",
        ),
        (
            Part::ServerConnection,
            "",
            Cause::ConnectionRefused,
            "the servers run",
        ),
        (Part::Reload, "", Cause::FileMissing, "`tribune reload`"),
    ] {
        let mut world = World::formed();
        world.report("n1", part, service, cause);
        let step = world.diagnose().problems.remove(0).next_step;
        assert!(step.contains(words), "{step}");
    }
}

#[test]
fn a_failure_gets_the_existing_kind_that_has_its_meaning() {
    let token = TokenUse::Agent;
    for (part, cause, id, status) in [
        (
            Part::AntiEntropy,
            Cause::TokenNotFound { token },
            "token-refused/n1",
            Verdict::Critical,
        ),
        (
            Part::AntiEntropy,
            Cause::NameTaken,
            "agent-failing/n1/anti-entropy",
            Verdict::Critical,
        ),
        (
            Part::Disk,
            Cause::DiskFull,
            "disk-failing/n1",
            Verdict::Warning,
        ),
        (
            Part::Clock,
            Cause::ClockOffset { seconds: 300 },
            "clock-differs/n1",
            Verdict::Warning,
        ),
        (
            Part::BalancerUpdates,
            Cause::Unknown,
            "balancer-failing/n1/name",
            Verdict::Warning,
        ),
        (
            Part::ApiAccess,
            Cause::Unknown,
            "agent-failing/n1/api-access",
            Verdict::Warning,
        ),
        (
            Part::Reload,
            Cause::Unknown,
            "agent-failing/n1/reload",
            Verdict::Warning,
        ),
        (
            Part::Other,
            Cause::Unknown,
            "agent-failing/n1/other",
            Verdict::Warning,
        ),
    ] {
        let mut world = World::formed();
        world.report("n1", part, "", cause.clone());
        let diagnosis = world.diagnose();
        assert_eq!((diagnosis.status, diagnosis.total), (status, 1), "{id}");
        assert_eq!(diagnosis.problems[0].id, id);
        assert_eq!(diagnosis.problems[0].reason, Reason::Observed(cause));
    }
}

#[test]
fn a_report_and_a_tag_about_one_token_are_one_problem_with_the_observed_cause() {
    let mut world = World::formed();
    world.run_agents(&["n1"]);
    world.agents[0].has_refused_token = true;
    let token = TokenUse::Agent;
    world.report("n1", Part::AntiEntropy, "", Cause::TokenNotFound { token });
    let problem = world.expect(&["critical: The catalog may be wrong about the node n1."]);
    let step = "set it on n1 with `tribune acl set-agent-token agent`.";
    assert!(problem.next_step.ends_with(step), "{problem:?}");
    assert_eq!(problem.command, "");
}

#[test]
fn two_agents_of_one_name_are_critical() {
    let mut world = World::formed();
    world.report("web", Part::Join, "", Cause::NameTaken);
    world.expect(&["critical: Several agents use the node name web."]);
}

#[test]
fn the_same_failure_on_many_nodes_is_one_problem() {
    let mut world = World::formed();
    for node in ["n1", "n2", "n3"] {
        world.report(node, Part::Reload, "", Cause::InvalidConfiguration);
    }
    world.report("n4", Part::Reload, "", Cause::FileMissing);
    world.expect(&[
        "warning: Reloading the configuration has failed on n1, n2, n3.",
        "warning: Reloading the configuration has failed on n4.",
    ]);
}

#[test]
fn a_wrong_clock_explains_a_certificate_that_seems_to_expire() {
    let mut world = World::formed();
    world.run_agents(&["s1", "n1"]);
    world.agents[1].certificate_end = Some("2026-01-03".to_owned());
    world.report("n1", Part::Certificate, "", Cause::CertificateInvalid);
    world.report(
        "n1",
        Part::Clock,
        "",
        Cause::ClockOffset { seconds: 259_200 },
    );
    world.expect(&["warning: The clock of the node n1 differs from the others."]);
}

#[test]
fn client_agents_outvote_the_clock_of_a_single_server() {
    let mut world = World::formed();
    world.run_agents(&["s1", "n1", "n2"]);
    for node in ["n1", "n2"] {
        world.report(node, Part::Clock, "", Cause::ClockOffset { seconds: -300 });
    }
    let problem = world.expect(&["warning: The clock of the server s1 differs from the others."]);
    assert_eq!(problem.cause, "it is 300 seconds ahead");
}

#[test]
fn the_report_about_a_proxy_replaces_the_note_in_its_check() {
    let mut world = World::formed();
    world.set_with_sidecar("n1", "db", "passing");
    let noted = CheckRow {
        output: "Success\nThe proxy fails calls: it seems to hang.".to_owned(),
        ..check("db:1", "passing")
    };
    world.register("n1", Some(sidecar("db")), noted);
    assert_eq!(world.diagnose().problems[0].reason, Reason::ProxyNote);
    world.now_ms += 3000;
    let of_note = world.diagnose().problems.remove(0);
    assert_eq!(of_note.reason, Reason::Observed(Cause::ProcessHangs));
    let activity = world.report("n1", Part::ProxyUpdates, "db", Cause::ProcessHangs);
    activity.activity.name = "db-sidecar-proxy".to_owned();
    let summary = "critical: db: 1 of 1 instance has a proxy that hangs or cannot open a port.";
    let problem = world.expect(&[summary]);
    assert_eq!(problem.reason, Reason::Observed(Cause::ProcessHangs));
    assert_eq!(problem.error, "raw error");
    for next_step in [of_note.next_step, problem.next_step] {
        assert_eq!(next_step, "Restart the proxy db-sidecar-proxy on n1.");
    }
}

#[test]
fn a_blocked_port_of_an_agent_explains_the_silence_of_its_proxies_and_balancers() {
    let mut world = World::formed();
    world.run_agents(&["n1"]);
    world.set_with_sidecar("n1", "db", "passing");
    let noted = CheckRow {
        output: "Success\nThe proxy fails calls: it seems to hang.".to_owned(),
        ..check("db:1", "passing")
    };
    world.register("n1", Some(sidecar("db")), noted);
    world.report("n1", Part::Route, "db", Cause::Unknown);
    world.last_report().reporter.kind = ReporterKind::Balancer;
    world.outcomes.reports[0].is_silent = true;
    world.report("n1", Part::Listener, "", Cause::PortBlocked);
    assert_eq!(world.ids(), ["agent-failing/n1/listener"]);
    assert_eq!(world.diagnose().problems[0].affected.names, ["db"]);

    world.outcomes.reports.pop();
    world.expect(&[]);
    world.now_ms += 11_000;
    assert_eq!(world.ids(), ["proxy-failing/db", "reports-missing/n1"]);
}

#[test]
fn each_removed_balancer_is_a_problem_of_its_own() {
    let mut world = World::formed();
    for address in [":443", ":80"] {
        let removed = world.report("n1", Part::RemovedBalancer, "", Cause::NotConfigured);
        removed.activity.name = address.to_owned();
    }
    let expected = [
        "agent-failing/n1/removed-balancer/:443",
        "agent-failing/n1/removed-balancer/:80",
    ];
    assert_eq!(world.ids(), expected);
}

#[test]
fn the_report_about_a_proxy_does_not_replace_a_worse_note() {
    let mut world = World::formed();
    world.set_with_sidecar("n1", "db", "passing");
    let noted = CheckRow {
        output: "Success\nThe proxy fails calls: cannot listen on :80.".to_owned(),
        ..check("db:1", "passing")
    };
    world.register("n1", Some(sidecar("db")), noted);
    let activity = world.report("n1", Part::ProxyUpdates, "db", Cause::Unknown);
    activity.activity.name = "db-sidecar-proxy".to_owned();
    let summary = "critical: db: 1 of 1 instance has a proxy that hangs or cannot open a port.";
    assert_eq!(world.expect(&[summary]).reason, Reason::ProxyNote);
}

#[test]
fn a_silent_agent_does_not_run_if_its_node_has_another_address() {
    let agent_at = |address: &str| Reporter::agent("n1", address.parse().unwrap());
    for (reporter, total) in [
        (agent_at("10.0.0.1"), 1),
        (agent_at("10.0.0.2"), 0),
        (agent_at("fd00::2"), 0),
        (Reporter::balancer("n1", "edge at 10.0.0.2".to_owned()), 1),
    ] {
        let mut world = World::formed();
        world.run_agents(&["n1"]);
        world.set_node("n1", "serfHealth", "passing");
        world.report("n1", Part::Join, "", Cause::NameTaken);
        world.last_report().reporter = reporter.clone();
        world.outcomes.reports[0].is_silent = true;
        assert_eq!(world.diagnose().total, total, "{reporter:?}");
    }
}

#[test]
fn a_silent_reporter_is_a_problem_only_while_its_agent_runs_and_its_failures_are_not() {
    let mut world = World::formed();
    world.report("n1", Part::HttpApi, "", Cause::Unknown);
    world.outcomes.reports[0].is_silent = true;
    world.expect(&[]);

    world.run_agents(&["n1"]);
    world.expect(&["warning: The agent on n1 has stopped reporting."]);
    let mut balancer = BalancerState::default();
    ":80".clone_into(&mut balancer.address);
    world.last_report().balancers.push(balancer);
    world.expect(&["critical: The load balancer at :80 on n1 has stopped reporting."]);
}

#[test]
fn missing_reports_are_always_shown_but_an_upgrade_or_an_election_raises_no_alarm() {
    for (reason, later) in [
        (UncheckedReason::OldServers, Verdict::Well),
        (UncheckedReason::LeaderSilent, Verdict::Unknown),
    ] {
        let mut world = World::formed();
        world.outcomes.not_fetched = Some(reason);
        let diagnosis = world.diagnose();
        assert_eq!(
            (diagnosis.status, diagnosis.caveats[0].reason),
            (Verdict::Well, reason)
        );
        world.now_ms += 10_000;
        let diagnosis = world.diagnose();
        assert_eq!(diagnosis.status, later);
        assert_eq!(diagnosis.caveats.len() + diagnosis.unchecked.len(), 1);
    }
    let mut world = World::formed();
    world.outcomes.is_incomplete = true;
    assert_eq!(world.diagnose().status, Verdict::Unknown);
}

#[test]
fn a_limited_token_sees_only_the_failures_of_its_services() {
    let mut world = World::formed();
    world.set_instance("hidden", "web", "passing");
    world.report("n1", Part::Route, "web", Cause::NoInstance);
    world.report("n1", Part::Route, "secret", Cause::Unknown);
    world.report("n1", Part::Disk, "", Cause::DiskFull);
    world
        .report("n1", Part::MeshCalls, "web", Cause::TimedOut)
        .activity
        .name = "secret".to_owned();
    let diagnosis = world.diagnose_with(&[(Resource::Service, "web"), (Resource::Node, "n1")]);
    assert_eq!(
        lines(&diagnosis),
        ["critical: Requests for web fail at a load balancer on n1."]
    );
    assert_eq!(
        diagnosis.problems[0].reason,
        Reason::Observed(Cause::NoInstance)
    );
}

#[test]
fn an_error_that_may_name_an_instance_needs_read_access_to_all_nodes() {
    for (part, readable_nodes, error) in [
        (Part::Route, "n1", ""),
        (Part::MeshCalls, "n1", ""),
        (Part::Dns, "n1", "raw error"),
        (Part::Route, "", "raw error"),
        (Part::MeshCalls, "", "raw error"),
    ] {
        let mut world = World::formed();
        world.report("n1", part, "web", Cause::TimedOut);
        let readable = [(Resource::Service, ""), (Resource::Node, readable_nodes)];
        let problem = world.diagnose_with(&readable).problems.remove(0);
        assert_eq!(problem.error, error, "{part:?}");
        assert_eq!(problem.reason, Reason::Observed(Cause::TimedOut));
    }
}

#[test]
fn the_sentence_of_a_gap_names_its_subject() {
    let mut world = World::formed();
    world.outcomes.is_incomplete = true;
    let readable = [(Resource::Service, ""), (Resource::Node, "")];
    let gaps = world.diagnose_with(&readable).unchecked;
    let shown: Vec<_> = gaps.iter().map(|gap| [&gap.detail, &gap.summary]).collect();
    assert_eq!(
        shown,
        [
            [
                "key:read",
                "configuration: the token lacks key:read for some or all names"
            ],
            [
                "operator:read",
                "servers, disks, backups, certificates, copies: the token lacks operator:read"
            ],
            [
                "reports",
                "the reports of agents and balancers: there are too many failures to report"
            ],
        ]
    );
}

#[test]
fn reasons_and_causes_share_one_form_and_a_later_code_is_unknown() {
    for (json, reason) in [
        (
            r#"{"Code":"server-behind","Entries":3}"#,
            Reason::ServerBehind { entries: 3 },
        ),
        (
            r#"{"Code":"error-status","Status":502}"#,
            Cause::ErrorStatus { status: 502 }.into(),
        ),
        (r#"{"Code":"unknown"}"#, Reason::UNKNOWN),
    ] {
        assert_eq!(serde_json::to_string(&reason).unwrap(), json);
        assert_eq!(serde_json::from_str::<Reason>(json).unwrap(), reason);
    }
    let later = serde_json::from_str::<Reason>(r#"{"Code": "moon-phase", "Phase": 3}"#);
    assert_eq!(later.unwrap(), Reason::UNKNOWN);
}
