//! Elections in a source, and sources whose servers return to older copies of their disks.

use tribune_federation::settle;
use tribune_mesh_model::kind;
use tribune_mesh_rules::write::{EntryWrite, plan};
use tribune_state::Secret;
use tribune_state::level::LEVEL_ADDRESSES;
use tribune_state::replication::ConflictKind::{Differs, OnlyHere, OnlyThere};
use tribune_state::replication::{CopyDetail, LEADER_EPOCHS_MAX, RowId, begin_epoch};

use super::*;

/// Applies the empty entry of an election. The leader has not begun its epoch yet.
fn win_election(datacenter: &mut Datacenter) {
    datacenter.store.skip(LogIndex(datacenter.store.at().0 + 1));
    datacenter.view = datacenter.store.view();
}

/// The number stands for the leader's random number.
fn elect(datacenter: &mut Datacenter, number: usize) {
    win_election(datacenter);
    let command = begin_epoch(&datacenter.view, (number as u64) << 40);
    datacenter.write_all(vec![command.unwrap()]);
}

fn elect_many(datacenter: &mut Datacenter, count: usize) {
    for _ in 0..count {
        let number = usize::try_from(datacenter.view.index().0).unwrap();
        elect(datacenter, number);
        datacenter.set("other", "");
    }
}

fn pair_with_keys() -> (Datacenter, Datacenter) {
    let (mut east, mut west) = pair();
    west.settings
        .key_sources
        .insert("app/".into(), "east".to_owned());
    east.set("app/color", "blue");
    west.copy(&east);
    (east, west)
}

fn value<'a>(datacenter: &'a Datacenter, key: &str) -> Option<&'a [u8]> {
    datacenter.view.kv().get(&key.into()).map(|row| row.value())
}

fn write_entry(datacenter: &mut Datacenter, service: &str) {
    let json = serde_json::json!({ "Kind": kind::DEFAULTS, "Name": service });
    let write = EntryWrite::Put {
        json: Secret::new(json.to_string()),
        cas: None,
    };
    let command = plan(datacenter.view.entries(), &Permissions::All, "east", &write);
    datacenter.write_all(vec![Command::Entries(command.unwrap().unwrap().into())]);
}

fn has_entry(datacenter: &Datacenter, service: &str) -> bool {
    datacenter
        .view
        .entries()
        .get(kind::DEFAULTS, service)
        .is_some()
}

fn next_answer(copy: &Datacenter, source: &Datacenter, scope: CopyScope) -> Box<SourceChanges> {
    let after = copy.view.copies().streams()[&scope].cursor;
    source.answer(CopyQuery {
        scope,
        after,
        detail: CopyDetail::Changes,
    })
}

#[test]
fn a_copy_keeps_what_its_source_has_lost_and_gets_what_it_has_written_since() {
    for later_writes in [0, 50] {
        let (mut east, mut west) = pair_with_keys();
        let image = east.clone();
        east.set("app/color", "red");
        for _ in 0..10 {
            east.describe(role(2, "ops"), "lost");
        }
        east.revoke(1);
        east.create(token(3));
        write_entry(&mut east, "lost");
        west.copy(&east);

        east = image;
        elect(&mut east, 1);
        east.set("app/size", "large");
        east.create(token(4));
        write_entry(&mut east, "new");
        for _ in 0..later_writes {
            east.describe(token(4), "");
            write_entry(&mut east, "new");
        }
        west.copy(&east);

        assert_eq!(value(&west, "app/color"), Some(&b"red"[..]));
        assert_eq!(value(&west, "app/size"), Some(&b"large"[..]));
        assert_eq!(west.description(AclKind::Role, 2), "lost");
        assert_eq!(
            [1, 3, 4].map(|number| west.has_token(number)),
            [false, true, true]
        );
        assert!(has_entry(&west, "lost") && has_entry(&west, "new"));
        assert_eq!(
            west.conflicts(),
            [Differs, OnlyThere, OnlyHere, OnlyHere, Differs]
        );
    }
}

#[test]
fn the_entry_of_an_election_does_not_pass_for_the_lost_write_with_its_index() {
    let (mut east, mut west) = pair_with_keys();
    let image = east.clone();
    east.set("app/color", "red");
    let scope = CopyScope::Keys("app/".into());
    let lost = east
        .view
        .copied_row(&RowId::Key("app/color".into()))
        .unwrap();
    west.copy(&east);

    east = image;
    win_election(&mut east);
    let early = next_answer(&west, &east, scope);
    assert!(
        !early
            .head
            .lineage
            .knows(&lost.row.id(), lost.version.changed)
    );
    east.write_all(vec![begin_epoch(&east.view, 1 << 40).unwrap()]);
    east.set("other", "");
    west.copy(&east);
    assert_eq!(west.conflicts(), [Differs]);
}

#[test]
fn an_ordinary_election_costs_no_comparison_of_all_rows() {
    let (mut east, mut west) = pair_with_keys();
    east.revoke(1);
    elect(&mut east, 1);
    east.set("app/color", "red");
    for scope in west.context().sources().into_keys() {
        let answer = next_answer(&west, &east, scope);
        assert!(answer.has_news && !answer.is_complete && !answer.head.is_restored());
    }
    west.copy(&east);
    assert!(!west.has_token(1));
    assert_eq!(value(&west, "app/color"), Some(&b"red"[..]));
    assert_eq!(west.conflicts(), []);
}

#[test]
fn a_copy_that_has_missed_only_an_election_does_not_count_as_behind() {
    let (mut east, mut west) = pair();
    let mut north = Datacenter::new("north", 3);
    elect(&mut east, 1);
    north.copy(&east);
    promote(&mut west);
    let query = CopyQuery {
        scope: CopyScope::Access,
        after: None,
        detail: CopyDetail::Position,
    };
    let head = north.answer(query).head;
    let chosen = (&CopyScope::Access, &[].into());
    assert_eq!(
        settle::check_peer(west.context(), chosen, ("north", &head)),
        Ok(())
    );
}

#[test]
fn the_lineage_stops_growing_and_old_versions_stay_known() {
    let (mut east, mut west) = pair_with_keys();
    elect(&mut east, 1);
    east.set("app/color", "red");
    east.create(token(3));
    west.copy(&east);
    let mut absent = west.clone();

    let scope = CopyScope::Keys("app/".into());
    let mut sizes = Vec::new();
    for _ in 0..3 {
        elect_many(&mut east, LEADER_EPOCHS_MAX);
        west.copy(&east);
        sizes.push(tribune_state::codec::encoded_bytes(
            &west.view.copies().seen(&scope),
        ));
    }
    assert_eq!(sizes[1], sizes[2]);

    east.set("app/color", "green");
    east.describe(token(3), "later");
    absent.copy(&east);
    assert_eq!(value(&absent, "app/color"), Some(&b"green"[..]));
    assert_eq!(absent.description(AclKind::Token, 3), "later");
    assert_eq!(absent.conflicts(), []);
}

#[test]
fn a_rollback_is_noticed_after_as_many_elections_as_are_kept_apart() {
    let (mut east, mut west) = pair_with_keys();
    let image = east.clone();
    east.set("app/color", "red");
    west.copy(&east);
    east = image;
    elect_many(&mut east, LEADER_EPOCHS_MAX);
    west.copy(&east);
    assert_eq!(west.conflicts(), [Differs]);
}

#[test]
fn no_epoch_begins_while_a_server_has_an_earlier_version() {
    let east = Datacenter::at_level("east", 1, LEVEL_ADDRESSES);
    assert_eq!(begin_epoch(&east.view, 1), None);
}

fn set_protocol(datacenter: &mut Datacenter, protocol: &str) {
    let json = serde_json::json!({ "Kind": kind::DEFAULTS, "Name": "web", "Protocol": protocol });
    let write = EntryWrite::Put {
        json: Secret::new(json.to_string()),
        cas: None,
    };
    let command = plan(datacenter.view.entries(), &Permissions::All, "east", &write);
    datacenter.write_all(vec![Command::Entries(command.unwrap().unwrap().into())]);
}

#[test]
fn a_row_that_is_kept_instead_of_a_known_branch_replaces_no_write_that_the_branch_skipped() {
    let (mut east, mut west) = pair();
    let mut north = Datacenter::new("north", 3);
    let image = east.clone();
    set_protocol(&mut east, "http");
    west.copy(&east);
    north.copy(&east);

    // North settles for the second version. West keeps the first one instead of the third.
    east = image;
    elect(&mut east, 1);
    set_protocol(&mut east, "http2");
    north.copy(&east);
    let scope = CopyScope::Entries;
    let chosen = north
        .view
        .copies()
        .conflicts(&scope)
        .map(|(id, _)| id.clone())
        .collect();
    let source = tribune_api::operator::copies::Side::Source;
    north.write_all(settle::for_copy(north.context(), &scope, &chosen, source));
    set_protocol(&mut east, "grpc");
    west.copy(&east);

    // North learns of the third version only through the lineage of west.
    promote(&mut west);
    follow_claim_of(&mut north, &west);
    north.copy(&west);
    assert_eq!(north.conflicts(), [Differs]);
    promote(&mut north);
    follow_claim_of(&mut east, &north);
    east.copy(&north);
    assert_eq!(east.conflicts(), [Differs]);
}
