//! The agent knows for how long the servers deny its writes.

use tribune_state::acl::AgentTokens;
use tribune_state::catalog::Deregister;

use super::*;

fn web_with(token: &str) -> String {
    format!(r#"{{"Name":"web","Token":"{token}","Check":{{"TTL":"9h","Status":"passing"}}}}"#)
}

fn set_agent_token(world: &mut World, secret: &str) {
    world.core.set_tokens(AgentTokens {
        agent: secret.into(),
        ..AgentTokens::default()
    });
    world.run_for(0.1);
}

/// The token of web is deleted, and then its check fails.
fn with_denied_check() -> World {
    let mut world = World::new();
    set_agent_token(&mut world, "agent");
    world.register(&web_with("old")).unwrap();
    assert!(!world.core.has_denied_items());
    world.faults.denied_token = Some("old");
    world.ttl("service:web", "critical", "").unwrap();
    assert!(world.core.has_denied_items());
    world
}

#[test]
fn a_check_stays_denied_although_its_row_is_right_again() {
    let mut world = with_denied_check();
    world.ttl("service:web", "passing", "").unwrap();
    world.run_for(600.0);
    assert!(world.core.has_denied_items());
    world.register(&web_with("new")).unwrap();
    world.run_for(1.5);
    assert!(!world.core.has_denied_items());
}

#[test]
fn a_denial_ends_when_the_token_works_again_or_the_service_is_removed() {
    let allow = |world: &mut World| world.faults.denied_token = None;
    let remove = |world: &mut World| world.deregister("web").unwrap();
    let endings: [fn(&mut World); 2] = [allow, remove];
    for end in endings {
        let mut world = with_denied_check();
        end(&mut world);
        world.run_for(1.5);
        assert!(!world.core.has_denied_items());
    }
}

#[test]
fn a_deleted_agent_token_is_denied_until_it_is_replaced() {
    let mut world = World::new();
    set_agent_token(&mut world, "agent");
    world.register(&web_with("web")).unwrap();
    world.faults.denied_token = Some("agent");
    world.deregister("web").unwrap();
    world.run_for(600.0);
    assert!(world.core.has_denied_items() && world.catalog_service("web").is_some());
    set_agent_token(&mut world, "new");
    assert!(!world.core.has_denied_items() && world.catalog_service("web").is_none());
}

#[test]
fn an_agent_without_a_token_need_not_write_its_node() {
    let mut world = World::new();
    world.run_for(1.0);
    world.faults.denied_token = Some("");
    let node = Deregister {
        node: "node1".into(),
        ..Deregister::default()
    };
    world.external_write(CatalogCommand::Deregister(node));
    world.run_for(600.0);
    assert!(
        world
            .notes
            .iter()
            .any(|(_, note)| *note == Note::Denied("node".to_owned()))
    );
    assert!(!world.core.has_denied_items());
}

#[test]
fn a_repaired_policy_is_noticed_within_seconds_and_the_tries_are_not_logged() {
    for denied_for_s in [600.0, 617.0, 655.0] {
        let mut world = with_denied_check();
        world.run_for(denied_for_s);
        let notes = world
            .notes
            .iter()
            .filter(|(_, note)| matches!(note, Note::Denied(_)));
        assert!(notes.count() < 25);
        world.faults.denied_token = None;
        world.run_for(5.1);
        assert!(!world.core.has_denied_items());
    }
}

#[test]
fn many_denied_items_take_turns_and_recover_together() {
    let mut world = World::new();
    world.faults.denied_token = Some("old");
    for number in 0..40 {
        world
            .register(&format!(r#"{{"Name":"web-{number}","Token":"old"}}"#))
            .unwrap();
    }
    world.run_for(600.0);
    let mut last_tried = std::collections::BTreeSet::new();
    for _ in 0..4 {
        world.run_for(5.0);
        last_tried.insert(world.core.state.tokens.last_repeated.clone());
    }
    assert_eq!(last_tried.len(), 4);
    world.faults.denied_token = None;
    world.run_for(7.0);
    assert!(!world.core.has_denied_items());
}
