//! Asks a responder questions, and checks what it counts.

use std::net::Ipv4Addr;

use tribune_auth::agent_tokens::AgentAccess;
use tribune_fixtures::{MemoryCluster, config};
use tribune_metrics::Registry;
use tribune_state::Store;
use tribune_state::acl::{MissingPermission, NamedRules, Need, Resolver, TokenRules};
use tribune_state::catalog::{CheckRow, ServiceRow};

use super::*;
use crate::question::local_name;
use crate::record_sets::RecordSets;
use crate::responder::{Responder, UnansweredRequest};
use crate::source::Shuffler;
use crate::tests::{node, put, request};

/// A cluster with the healthy service `web`, and `db` and `Payroll`, whose checks are critical.
fn cluster() -> MemoryCluster {
    let mut store = Store::default();
    for (name, status) in [
        ("web", "passing"),
        ("db", "critical"),
        ("Payroll", "critical"),
    ] {
        let service = ServiceRow {
            id: name.into(),
            service: name.into(),
            tags: Some(vec!["main".to_owned()].into_iter().collect()),
            ..ServiceRow::default()
        };
        let check = CheckRow {
            id: name.into(),
            service_id: name.into(),
            status: status.into(),
            ..CheckRow::default()
        };
        let host = node("node1", "127.0.0.1", &[]);
        put(&mut store, host, Some(service), vec![check]);
    }
    MemoryCluster::of(store)
}

/// Returns what a responder has recorded after `questions`.
async fn recorded(cluster: MemoryCluster, hcl: &str, questions: &[&str]) -> Outcomes {
    let outcomes = Outcomes::default();
    let settings = tokio::sync::watch::channel(config(hcl)).1;
    let access = AgentAccess::default();
    let configured = |key| Caller::from(&*settings.borrow().settings.get::<String>(key));
    access.tokens.send_modify(|tokens| {
        tokens.agent = configured("acl.tokens.agent");
        tokens.dns = configured("acl.tokens.dns");
    });
    let (responder, mut empty_answers) = Responder::new(
        Arc::new(cluster),
        Arc::new(access),
        settings,
        &Registry::new(),
        &outcomes,
    );
    let mut cache = RecordSets::default();
    for question in questions {
        let (bytes, transport) = request(question);
        let mut shuffler = Shuffler::new(1);
        let source = responder.source();
        let response =
            responder.answer(&bytes, transport, &source, &mut shuffler, Some(&mut cache));
        let unanswered = UnansweredRequest {
            bytes,
            transport,
            client: Ipv4Addr::LOCALHOST.into(),
            response,
            shuffler,
        };
        assert!(responder.answer_later(unanswered).await.is_some());
    }
    empty_answers.close();
    responder
        .outcomes
        .explain_empty_answers(empty_answers, None)
        .await;

    outcomes.sample();
    outcomes
}

fn last_error(outcomes: &Outcomes) -> String {
    let activities = outcomes.activities();
    let last = activities.into_iter().find_map(|row| row.last_failure);
    last.unwrap().failure.error
}

/// Describes each activity after `questions`, as `SERVICE FAILURES/ATTEMPTS CAUSE`.
async fn counted(cluster: MemoryCluster, hcl: &str, questions: &[&str]) -> Vec<String> {
    let outcomes = recorded(cluster, hcl, questions).await;
    let mut rows = Vec::new();
    for row in outcomes.activities() {
        let cause = row.last_failure.map(|last| last.failure.cause);
        let cause = cause.map(|cause| format!(" {cause:?}")).unwrap_or_default();
        let (failures, attempts) = (row.minute.failures, row.minute.attempts);
        let subject = match row.activity.part {
            Part::Dns => row.activity.service,
            other => format!("{other:?}"),
        };
        rows.push(format!("{subject} {failures}/{attempts}{cause}"));
    }
    rows
}

#[tokio::test]
async fn answers_count_as_successes_even_from_the_cache_or_without_records_of_the_type() {
    let questions = [
        "web.service.consul. A",
        "web.service.consul. A",
        "WEB.service.consul. SRV",
        "web.service.consul. AAAA",
    ];
    assert_eq!(counted(cluster(), "", &questions).await, ["web 0/4"]);
}

#[tokio::test]
async fn a_service_without_a_usable_instance_fails() {
    let questions = [
        "db.service.consul. A",
        "main.db.service.consul. A",
        "gone.service.consul. A",
    ];
    let expected = [
        "db 1/1 NoInstance",
        "db 1/1 NoInstance",
        "gone 1/1 NoInstance",
    ];
    assert_eq!(counted(cluster(), "", &questions).await, expected);
}

#[tokio::test]
async fn unknown_tags_and_the_names_of_search_domains_are_no_failures() {
    let questions = [
        "canary.web.service.consul. A",
        "web.connect.consul. A",
        "example.com.service.consul. A",
        "web.service.consul.service.consul. A",
        "web.service.consul.consul. A",
        "nosuch.query.consul. A",
        "nosuch.node.consul. A",
    ];
    assert_eq!(counted(cluster(), "", &questions).await, [" 0/2"]);
}

#[tokio::test]
async fn a_failed_lookup_has_the_cause_that_the_servers_gave() {
    let failure_with = async |refusal| {
        let mut cluster = cluster();
        cluster.has_memory = false;
        cluster.refusal = refusal;
        counted(cluster, "", &["web.service.consul. A"]).await
    };
    assert_eq!(
        failure_with(|_| Some(ClusterError::Denied(Denial::UnknownToken))).await,
        ["web 1/1 TokenNotFound { token: Dns }"]
    );
    assert_eq!(
        failure_with(|_| Some(ClusterError::RateLimited)).await,
        ["web 1/1 Overloaded"]
    );
    assert_eq!(
        failure_with(|_| Some(ClusterError::UnknownRequest)).await,
        ["web 1/1 Unknown"]
    );
}

#[tokio::test]
async fn a_lost_token_that_dns_shares_with_the_agent_is_called_the_agents() {
    let mut cluster = cluster();
    cluster.has_memory = false;
    cluster.refusal = |_| Some(ClusterError::Denied(Denial::UnknownToken));
    let hcl = r#"acl { enabled = true tokens { agent = "same" dns = "same" } }"#;
    assert_eq!(
        counted(cluster, hcl, &["web.service.consul. A"]).await,
        ["web 1/1 TokenNotFound { token: Agent }"]
    );
}

#[tokio::test]
async fn data_that_is_too_old_fails_for_lack_of_a_leader() {
    let mut cluster = cluster();
    cluster.has_leader = false;
    let hcl = "dns_config { allow_stale = false }";
    let questions = ["web.service.consul. A", "node1.node.consul. A"];
    let expected = [" 1/1 NoLeader", "web 1/1 NoLeader"];
    assert_eq!(counted(cluster, hcl, &questions).await, expected);
}

#[tokio::test]
async fn a_silent_recursor_is_a_failure_of_forwarding() {
    let silent = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let address = silent.local_addr().unwrap();
    let hcl = format!("recursors = [\"{address}\"]\ndns_config {{ recursor_timeout = \"20ms\" }}");
    let expected = ["DnsForwarding 1/1 TimedOut"];
    assert_eq!(
        counted(cluster(), &hcl, &["example.com. A"]).await,
        expected
    );
}

#[test]
fn a_failure_shows_the_name_only_if_it_selects_a_whole_service() {
    let id = "8f246b77-f3e1-ff88-5b48-8ec93abf3e05";
    for (name, shown) in [
        ("web.service.consul".to_owned(), "web.service.consul"),
        ("node1.node.consul".to_owned(), "a node"),
        (format!("{id}.query.consul"), "a prepared query"),
        (format!("_{id}._tcp.query.consul"), "a prepared query"),
        (
            format!("{id}.web.service.consul"),
            "a tag of the service web",
        ),
    ] {
        let (bytes, _) = request(&format!("{name}. A"));
        let Ok(question) = crate::request::parse(&bytes) else {
            panic!("{name} is not a valid name");
        };
        let local = local_name(&question.name, &config("")).unwrap();
        let outcomes = Outcomes::default();
        let (lookups, _) = LookupOutcomes::new(&outcomes, Arc::new(cluster()));
        lookups.count_failure(&question, &local.lookup, &Failure::default());
        outcomes.sample();

        let error = last_error(&outcomes);
        let start = format!("cannot look up {shown}");
        assert!(error.starts_with(&start) && !error.contains(id), "{error}");
    }
}

#[tokio::test]
async fn a_denial_is_recorded_without_its_token_and_name() {
    let mut cluster = cluster();
    cluster.has_memory = false;
    cluster.refusal = |_| {
        let missing = MissingPermission {
            accessor: "a1".to_owned(),
            need: Resource::Node.read("node1").rule(),
            reason: String::new(),
        };
        Some(ClusterError::Denied(Denial::Missing(Box::new(missing))))
    };
    assert_eq!(
        last_error(&recorded(cluster, "", &["node1.node.consul. A"]).await),
        "cannot look up a node: the lookup needs the permission 'node:read'"
    );
}

#[tokio::test]
async fn a_service_is_counted_under_the_name_with_which_it_is_registered() {
    let questions = [
        "nosuchtag.payroll.service.consul. A",
        "PAYROLL.service.consul. A",
    ];
    assert_eq!(
        counted(cluster(), "", &questions).await,
        ["Payroll 1/1 NoInstance"]
    );

    let outcomes = Outcomes::default();
    let (lookups, _) = LookupOutcomes::new(&outcomes, Arc::new(cluster()));
    let mut selection = selection_of("payroll", Instances::Absent);
    let name_after = |selection: &Selection| {
        let tracker = lookups.tracker_of(selection, None).unwrap();
        tracker.activity().service.clone()
    };
    assert_eq!(name_after(&selection), "payroll");
    selection.spelling = Some("Payroll".into());
    assert_eq!(name_after(&selection), "Payroll");
    selection.spelling = None;
    assert_eq!(name_after(&selection), "Payroll");
}

fn selection_of(service: &str, instances: Instances) -> Selection {
    Selection {
        service: service.to_owned(),
        spelling: None,
        tag: None,
        instances,
    }
}

fn no_permissions() -> Permissions {
    let allows_by_default = false;
    Resolver::default().compile(&"token".into(), TokenRules::none(allows_by_default))
}

fn permissions_for(needs: &[Need<'_>]) -> Permissions {
    let allows_by_default = false;
    let mut rules = TokenRules::none(allows_by_default);
    rules.policies.push(NamedRules {
        name: "dns".into(),
        rules: needs.iter().map(|need| need.rule()).collect(),
    });
    Resolver::default().compile(&"token".into(), rules)
}

/// Counts empty answers from `datacenter`, and returns each failing activity with its cause.
fn failures_after(
    datacenter: Option<&str>,
    answers: Vec<(Sought, Permissions)>,
) -> Vec<(Activity, Cause)> {
    let outcomes = Outcomes::default();
    let (lookups, _) = LookupOutcomes::new(&outcomes, Arc::new(cluster()));
    let resolved = lookups.tracker_of(&selection_of("removed", Instances::Usable), datacenter);
    resolved.unwrap().succeeded();
    for (sought, permissions) in answers {
        let answer = EmptyAnswer {
            request: String::new(),
            name: String::new(),
            sought,
            datacenter: datacenter.map(str::to_owned),
            caller: Caller::Anonymous,
        };
        lookups.count_empty_answer(&answer, Some(&permissions));
    }
    outcomes.sample();
    let rows = outcomes.activities().into_iter();
    rows.filter_map(|row| Some((row.activity, row.last_failure?.failure.cause)))
        .collect()
}

#[test]
fn an_empty_answer_from_another_datacenter_fails_unless_the_name_may_be_invented() {
    let sought = |service, instances| Sought::Instances(selection_of(service, instances));
    let answers = vec![
        (sought("hidden", Instances::Absent), no_permissions()),
        (sought("invented", Instances::Absent), Permissions::All),
        (sought("removed", Instances::Absent), Permissions::All),
        (sought("unhealthy", Instances::Unhealthy), Permissions::All),
    ];
    let in_dc2 = |service| {
        Activity::of(Part::Dns)
            .for_service(service)
            .in_datacenter("dc2")
    };
    let token = TokenUse::Dns;
    let expected = [
        (in_dc2("hidden"), Cause::PermissionDenied { token }),
        (in_dc2("removed"), Cause::NoInstance),
        (in_dc2("unhealthy"), Cause::NoInstance),
    ];
    assert_eq!(failures_after(Some("dc2"), answers), expected);
}

#[test]
fn a_missing_node_is_a_failure_only_if_the_token_hides_all_nodes() {
    let node = || Sought::Node;
    let one_node = permissions_for(&[Resource::Node.read("web-1")]);
    assert_eq!(failures_after(None, vec![(node(), one_node)]), []);
    assert_eq!(failures_after(None, vec![(node(), Permissions::All)]), []);
    let token = TokenUse::Dns;
    assert_eq!(
        failures_after(None, vec![(node(), no_permissions())]),
        [(Activity::of(Part::Dns), Cause::PermissionDenied { token })]
    );
}

#[test]
fn a_tag_without_instances_fails_only_if_it_has_had_some() {
    let outcomes = Outcomes::default();
    let (lookups, _) = LookupOutcomes::new(&outcomes, Arc::new(cluster()));
    let tagged = |tag: &str, instances| Selection {
        tag: Some(tag.to_owned()),
        ..selection_of("db", instances)
    };
    let resolved = lookups.tracker_of(&tagged("primary", Instances::Usable), None);
    resolved.unwrap().succeeded();
    for tag in ["primary", "invented"] {
        let answer = EmptyAnswer {
            request: String::new(),
            name: String::new(),
            sought: Sought::Instances(tagged(tag, Instances::NoneSelected)),
            datacenter: None,
            caller: Caller::Anonymous,
        };
        lookups.count_empty_answer(&answer, Some(&Permissions::All));
    }
    outcomes.sample();

    let [row] = &*outcomes.activities() else {
        panic!("expected one activity");
    };
    assert_eq!(
        (&*row.activity.name, row.minute.failures),
        ("tag primary", 1)
    );
}

#[test]
fn the_failures_of_a_tag_count_together_with_its_successes() {
    let outcomes = Outcomes::default();
    let (lookups, _) = LookupOutcomes::new(&outcomes, Arc::new(cluster()));
    let primary = Selection {
        tag: Some("primary".to_owned()),
        ..selection_of("db", Instances::Usable)
    };
    lookups.tracker_of(&primary, None).unwrap().succeeded();
    let (bytes, _) = request("Primary.DB.service.consul. A");
    let Ok(question) = crate::request::parse(&bytes) else {
        panic!("the question is not valid");
    };
    let local = local_name(&question.name, &config("")).unwrap();
    lookups.count_failure(&question, &local.lookup, &Failure::default());
    outcomes.sample();

    let [row] = &*outcomes.activities() else {
        panic!("expected one activity");
    };
    assert_eq!((row.minute.failures, row.minute.attempts), (1, 2));
}

#[test]
fn the_permission_is_checked_against_the_registered_spelling() {
    let outcomes = Outcomes::default();
    let (lookups, _) = LookupOutcomes::new(&outcomes, Arc::new(cluster()));
    let found = Selection {
        spelling: Some("Web".into()),
        ..selection_of("web", Instances::Usable)
    };
    lookups.tracker_of(&found, None).unwrap().succeeded();
    let invented = Selection {
        tag: Some("typo".to_owned()),
        ..selection_of("web", Instances::NoneSelected)
    };
    let answer = EmptyAnswer {
        request: String::new(),
        name: String::new(),
        sought: Sought::Instances(invented),
        datacenter: None,
        caller: Caller::Anonymous,
    };
    let token = permissions_for(&[Resource::Service.read("Web"), Resource::Node.read("node1")]);
    lookups.count_empty_answer(&answer, Some(&token));
    outcomes.sample();

    let [row] = &*outcomes.activities() else {
        panic!("expected one activity");
    };
    assert_eq!(row.minute.failures, 0);
}
