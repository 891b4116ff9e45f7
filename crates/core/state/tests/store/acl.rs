//! The authorizer against a plain model, the counts of used permissions, and hidden keys.

use proptest::prelude::*;
use tribune_state::acl::{Access, Authorizer, NamedRules, Need, Resource, Rule, UsageCounts};
use tribune_state::kv::{KvBody, KvQuery};
use tribune_state::{Body, Command, Key, Query, Store};

use crate::support::apply;
use crate::support::cluster::{permissions, set};
use crate::support::strategies::strings_like;

fn rule() -> impl Strategy<Value = Rule> {
    let access = prop::sample::select(&[Access::Read, Access::List, Access::Write, Access::Deny]);
    let resource = prop::sample::select(&[Resource::Key, Resource::Node]);
    (resource, any::<bool>(), strings_like("[ab]{0,3}"), access).prop_map(
        |(resource, is_prefix, name, access)| Rule {
            resource,
            is_prefix,
            name,
            access,
        },
    )
}

fn rules() -> impl Strategy<Value = Vec<Rule>> {
    prop::collection::vec(rule(), 0..12)
}

fn compiled(rules: &[Rule], allows: bool) -> Authorizer {
    Authorizer::new(
        &[NamedRules {
            name: "p".into(),
            rules: rules.into(),
        }],
        allows,
    )
}

/// Each name that a rule can have, and one below it that none has.
fn names() -> Vec<String> {
    let word = |bits: u8| {
        format!("{bits:b}")
            .chars()
            .skip(1)
            .map(|bit| if bit == '0' { 'a' } else { 'b' })
            .collect()
    };
    (1..16)
        .map(word)
        .flat_map(|name: String| [format!("{name}z"), name])
        .collect()
}

fn covers(rule: &Rule, resource: Resource, name: &str) -> bool {
    rule.resource == resource
        && (rule.name == name || rule.is_prefix && name.starts_with(&rule.name))
}

proptest! {
    #[test]
    fn the_authorizer_agrees_with_a_model(rules in rules(), allows: bool, asked in rule()) {
        let model = |name: &String| {
            let matching = rules.iter().filter(|rule| covers(rule, asked.resource, name));
            let best = matching.max_by_key(|rule| (!rule.is_prefix, rule.name.len(), rule.access));
            best.map_or(allows, |rule| rule.access.includes(asked.access))
        };
        let (authorizer, names) = (compiled(&rules, allows), names());
        let mut meant = names.iter().filter(|name| covers(&asked, asked.resource, name));
        prop_assert_eq!(authorizer.allows(asked.need()), meant.all(model));
        let any = authorizer.allows_any(asked.resource, asked.access);
        prop_assert_eq!(any, names.iter().any(model));
    }

    #[test]
    fn a_suggestion_allows_what_was_used_and_no_more(rules in rules(), mut used in rules()) {
        used.retain(|rule| rule.access != Access::Deny);
        let before = compiled(&rules, false);
        let after = compiled(&before.narrowed_to(&used), false);
        for name in names() {
            let uses = used.iter().filter(|rule| covers(rule, Resource::Key, &name));
            let uses = uses.filter(|rule| before.allows(Resource::Key.need(rule.access, &name)));
            let most = uses.map(|rule| rule.access).max();
            for access in [Access::Read, Access::List, Access::Write] {
                let is_allowed = after.allows(Resource::Key.need(access, &name));
                prop_assert_eq!(is_allowed, most >= Some(access));
            }
        }
    }
}

#[test]
fn some_rules_imply_others_and_no_default_allows_acls() {
    let rules = [
        Resource::Operator.write(""),
        Resource::Mesh.read(""),
        Resource::Service.write("a"),
    ];
    let authorizer = compiled(&rules.map(Need::rule), false);
    assert!(
        authorizer.allows(Resource::Peering.write(""))
            && !authorizer.allows(Resource::Mesh.write(""))
    );
    assert!(
        authorizer.allows(Resource::Intention.read("a"))
            && !authorizer.allows(Resource::Intention.write("a"))
    );
    assert!(!compiled(&[], true).allows(Resource::Acl.read("")));
}

#[test]
fn many_keys_count_for_their_folder_and_many_tokens_restart_the_counts() {
    let usage = UsageCounts::default();
    for number in 0..1000 {
        usage.count("a", None, Resource::Key.read(&format!("app/jobs/{number}")));
    }
    let folder = usage
        .all()
        .into_iter()
        .find(|used| used.rule.is_prefix)
        .unwrap();
    assert_eq!(
        (usage.version(), folder.rule.name.as_str(), folder.count),
        ((0, 65), "app/jobs/", 936)
    );
    (0..20_000).for_each(|number| usage.count(&number.to_string(), None, Resource::Key.read("a")));
    assert!(usage.version().0 > 0 && usage.version().1 < 15_000);
}

#[test]
fn the_names_at_the_top_leave_out_what_the_caller_may_not_read() {
    let mut store = Store::default();
    for key in ["a/1", "a/2", "a/3", "b/1"] {
        apply(&mut store, Command::Kv(set(key, "1")));
    }
    let query = Query::Kv(KvQuery::Keys {
        prefix: Key::default(),
        separator: b"/".to_vec(),
    });
    for (denied, expected) in [
        ("a/", &["b/"][..]),
        ("a/1", &["a/", "b/"]),
        ("a/3", &["a/", "b/"]),
    ] {
        let permissions = permissions(&[("", Access::Read), (denied, Access::Deny)]);
        let answer = store.view().answer(&query, &permissions);
        let Body::Kv(KvBody::Keys(keys)) = answer.body else {
            panic!("no names")
        };
        assert_eq!(Vec::from_iter(keys.iter().map(Key::to_string)), expected);
        assert!(answer.is_filtered);
    }
}
