//! The reports of load balancers about their certificates.

use tribune_state::acl::Resource;
use tribune_state::kv::{KvCommand, KvSet};
use tribune_state::session::{SessionCommand, SessionCreate};
use tribune_state::{Command, SessionId};

use super::World;
use crate::balancers::REPORT_PREFIX;

/// The report of a balancer on a node whose name is one digit.
fn report(world: &mut World, node: &str, json: &str) -> SessionId {
    world.set_node(node, "serfHealth", "passing");
    let id = SessionId(node.repeat(32).parse().unwrap());
    let session = SessionCreate { id, node: node.into(), ..SessionCreate::default() };
    world.write(Command::Session(SessionCommand::Create(session)));
    let key = format!("{REPORT_PREFIX}{id}").as_str().into();
    let set = KvSet { key, value: json.to_owned().into(), flags: 0 };
    world.write(Command::Kv(KvCommand::Lock(set, id.to_string())));
    id
}

#[test]
fn balancers_that_share_a_certificate_have_one_problem_until_their_sessions_end() {
    let mut world = World::formed();
    let json = r#"[{"Name": "a.test", "Expires": "2026-01-03T10:00:00Z", "Cause": "refused"}]"#;
    let sessions = [report(&mut world, "1", json), report(&mut world, "2", json)];
    let start = "The certificate a.test of a load balancer on 1, 2";
    let problem = world.expect(&[&format!("warning: {start} is valid until 2026-01-03.")]);
    assert_eq!((&*problem.id, &*problem.cause), ("balancer-certificate/a.test", "refused"));
    assert_eq!(world.diagnose_with(&[(Resource::Service, ""), (Resource::Node, "")]).total, 0);

    world.now_ms += 2 * 24 * 3_600_000;
    world.expect(&[&format!("critical: {start} has expired or expires today: 2026-01-03.")]);
    for id in sessions {
        world.write(Command::Session(SessionCommand::Destroy(id)));
    }
    world.expect(&[]);
}

#[test]
fn a_missing_certificate_is_a_warning_and_a_damaged_report_hides_no_other() {
    let mut world = World::formed();
    report(&mut world, "1", "[{");
    report(&mut world, "2", r#"[{"Name": "a.test", "Cause": "refused"}]"#);
    world.expect(&["warning: The certificate a.test of a load balancer on 2 is not available."]);
}
