//! The merges of an entry of intentions. "+a" allows caller a, "-a" denies it, and "a" deletes it.

use serde_json::json;
use tribune_federation::route::{EntryRoute, entry_route};
use tribune_federation::settle;
use tribune_mesh_model::entry::{ServiceIntentions, read_row};
use tribune_mesh_model::kind;
use tribune_mesh_rules::write::{EntryWrite, IntentionWrite, plan};
use tribune_state::level::LEVEL_TOUCH_ONCE_PER_ENTRY;
use tribune_state::replication::ConflictKind::Differs;

use super::*;

fn write_of(change: &str) -> EntryWrite {
    let action = if change.starts_with('-') {
        "deny"
    } else {
        "allow"
    };
    let name = change.trim_start_matches(['+', '-']);
    let fields = json!({ "SourceName": name, "DestinationName": "db", "Action": action });
    let write = if name == change {
        IntentionWrite::Delete
    } else {
        IntentionWrite::Put
    };
    EntryWrite::Intention(write, fields.to_string())
}

fn change(datacenter: &mut Datacenter, changes: &str) {
    for write in changes.split_whitespace().map(write_of) {
        let command = plan(datacenter.view.entries(), &Permissions::All, "east", &write);
        datacenter.write_all(vec![Command::Entries(command.unwrap().unwrap().into())]);
    }
}

fn intentions(datacenter: &Datacenter) -> String {
    let row = datacenter.view.entries().get(kind::INTENTIONS, "db");
    let mut entry: ServiceIntentions = row.map(|row| read_row(row)).unwrap_or_default();
    entry.sources.sort_by_key(|source| source.name.clone());
    let sign = |action: &str| if action == "deny" { '-' } else { '+' };
    let all = entry
        .sources
        .iter()
        .map(|own| format!("{}{}", sign(own.action.as_str()), own.name));
    Vec::from_iter(all).join(" ")
}

/// Both were the primary for a while, and east follows west now.
fn after_split(in_east: &str, in_west: &str) -> (Datacenter, Datacenter) {
    let (mut east, mut west) = pair();
    change(&mut east, "+a +b");
    west.copy(&east);
    west.obey("west");
    change(&mut east, in_east);
    change(&mut west, in_west);
    east.copy(&west);
    (east, west)
}

#[test]
fn a_copy_that_keeps_its_entry_takes_only_denies_and_deletions() {
    for (in_east, in_west, expected) in [
        ("", "+c", "+a +b +c"),
        ("+c", "", "+a +b +c"),
        ("+c", "+d", "+a +b +c"),
        ("+c", "-a -d", "-a +b +c -d"),
        ("+c", "a", "+b +c"),
        ("-a", "a", "-a +b"),
        ("a", "+d", "+b"),
        ("a b", "+c -d", "-d"),
        ("+c -d", "a b", "-d"),
    ] {
        assert_eq!(
            intentions(&after_split(in_east, in_west).0),
            expected,
            "{in_east}, {in_west}"
        );
    }
}

#[test]
fn changes_after_the_difference_was_named_all_arrive() {
    let (mut east, mut west) = after_split("+c", "+d");
    change(&mut west, "+e b");
    east.copy(&west);
    assert_eq!(
        (intentions(&east).as_str(), east.conflicts()),
        ("+a +c +e", vec![Differs])
    );
}

#[test]
fn a_promoted_copy_does_not_overwrite_the_version_that_it_has_skipped() {
    let (mut east, mut west) = after_split("+c", "+d");
    east.obey("east");
    west.copy(&east);
    assert_eq!(
        (intentions(&west).as_str(), west.conflicts()),
        ("+a +b +d", vec![Differs])
    );
}

#[test]
fn only_a_deletion_from_an_entry_that_differs_is_also_made_in_the_copy() {
    let (east, west) = after_split("+c", "+d");
    let route = |it: &Datacenter, change| entry_route(it.context(), &write_of(change), &|_| false);
    assert_eq!(route(&west, "a"), EntryRoute::Here);
    assert_eq!(route(&east, "+e"), EntryRoute::Primary);
    assert_eq!(route(&east, "c"), EntryRoute::PrimaryThenHere);
}

#[test]
fn catching_up_leaves_an_entry_that_both_have_changed_for_the_other_to_name() {
    let (mut east, mut west) = pair();
    change(&mut east, "+a +b");
    west.copy(&east);
    west.obey("west");
    change(&mut east, "+c");
    change(&mut west, "a");
    east.obey("west");
    let query = tribune_federation::promotion::query(east.context(), &CopyScope::Entries, "west");
    let answer = west.answer(query.clone());
    east.write_all(
        tribune_federation::promotion::catch_up(east.context(), ("west", &query), &answer).unwrap(),
    );
    east.obey("east");
    west.copy(&east);
    assert_eq!(intentions(&east), "+a +b +c");
    assert_eq!(
        (intentions(&west).as_str(), west.conflicts()),
        ("+b", vec![Differs])
    );
}

#[test]
fn deleting_what_a_restore_has_removed_takes_the_allows_from_the_copies() {
    let whole = EntryWrite::Delete {
        kind: kind::INTENTIONS.into(),
        name: "db".into(),
        cas: None,
    };
    for (saved, write, expected) in [
        ("", whole, "-b"),
        ("", write_of("a"), "-b +c"),
        ("+c", write_of("a"), "-b +c"),
    ] {
        let (mut east, mut west) = pair();
        change(&mut east, saved);
        let backup = east.clone();
        change(&mut east, "+a -b +c");
        west.copy(&east);
        east.restore(&backup);
        west.copy(&east);
        let planned = plan(east.view.entries(), &Permissions::All, "east", &write)
            .unwrap()
            .unwrap();
        east.write_all(vec![
            tribune_federation::route::absent_deletion(&write, &planned).unwrap(),
        ]);
        west.copy(&east);
        assert_eq!(intentions(&west), expected);
    }
}

#[test]
fn a_restore_repeats_the_deletions_that_a_copy_has_missed() {
    let (mut east, mut west) = pair();
    let backup = east.clone();
    change(&mut east, "+a +b b +b");
    east.create(token(3));
    west.copy(&east);
    change(&mut east, "a");
    east.revoke(3);
    east.restore(&backup);
    west.copy(&east);
    assert_eq!(
        (intentions(&west).as_str(), west.has_token(3)),
        ("+b", false)
    );
}

#[test]
fn entries_that_are_not_copied_stand_in_the_way_of_a_promotion() {
    let (mut east, mut west) = pair();
    east.settings.has_mesh = false;
    west.settings.has_mesh = false;
    west.copy(&east);
    let obstacles =
        |east: &Datacenter| promotion::check(west.context(), &[east.peer()], None).obstacles;
    assert_eq!(obstacles(&east), [""; 0]);
    change(&mut east, "+a");
    assert_eq!(
        obstacles(&east),
        ["east uses mesh entries, but connect.enabled is off in west"]
    );
}

#[test]
fn an_old_deletion_does_not_take_an_allow_that_was_written_again_and_kept() {
    let (mut east, mut west) = pair();
    change(&mut east, "+a");
    west.copy(&east);
    change(&mut east, "a");
    west.copy(&east);
    west.obey("west");
    change(&mut west, "+a");
    west.copy(&east);
    let nothing = tribune_state::config_entry::EntryCommand::default();
    east.write_all(vec![
        tribune_federation::route::absent_deletion(&write_of("b"), &nothing).unwrap(),
    ]);
    west.copy(&east);
    assert_eq!(
        (intentions(&west).as_str(), west.conflicts()),
        ("+a", vec![ConflictKind::OnlyHere])
    );
}

/// West deletes the intention of caller a, and east, the primary, adopts that in a settlement.
/// South has changed the same entry meanwhile. Returns south's intentions after it has copied.
fn third_copy_after_an_adopted_deletion(level: Level) -> String {
    let mut east = Datacenter::at_level("east", 1, level);
    let mut west = Datacenter::at_level("west", 2, level);
    let mut south = Datacenter::at_level("south", 3, level);
    change(&mut east, "+a +b");
    west.copy(&east);
    south.copy(&east);
    west.obey("west");
    change(&mut west, "a");
    west.copy(&east);
    south.obey("south");
    change(&mut south, "+c");

    let scope = CopyScope::Entries;
    let conflicts = west.view.copies().conflicts(&scope);
    let chosen = conflicts.map(|(id, _)| id.clone()).collect();
    east.write_all(settle::for_source(west.context(), &scope, &chosen));
    assert_eq!(intentions(&east), "+b");

    south.copy(&east);
    intentions(&south)
}

#[test]
fn a_deletion_that_the_primary_has_adopted_reaches_a_copy_that_keeps_its_entry() {
    assert_eq!(third_copy_after_an_adopted_deletion(LEVEL_MAX), "+b +c");
}

#[test]
fn earlier_levels_record_an_adopted_deletion_as_earlier_versions_do() {
    assert_eq!(
        third_copy_after_an_adopted_deletion(LEVEL_TOUCH_ONCE_PER_ENTRY),
        "+a +b +c"
    );
}
