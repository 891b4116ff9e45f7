//! The last entry of a restore. The data goes back in time, but the world around the cluster does
//! not: clients wait on indexes, agents run, and programs believe that they hold locks.

use std::mem::replace;
use std::sync::Arc;

use tribune_ordering::CollectOrdered;

use crate::acl::{AclKind, AclTables};
use crate::catalog::{self, CatalogTables, CheckStatus, SERF_HEALTH, SERVER_SERVICE, TableIndexes};
use crate::config_entry::EntryIndexes;
use crate::event::Event;
use crate::ids::{Index, Key};
use crate::kv::{self, KvRow, KvTables};
use crate::level::{LEVEL_EXPIRY, LEVEL_MESH};
use crate::store::{Tables, Writer};
use crate::{push, session};

/// Replaces the tables of users. Later indexes are above `highest`, and above all earlier ones.
pub(super) fn all(writer: &mut Writer<'_>, staged: Tables, highest: Index) {
    continue_above(writer, highest);
    // Only a secondary has the roots of a primary.
    let is_of_copy = staged.connect.mesh.ca.primary.is_some() && has_tokens(&staged.acl);
    replace_acl(writer, staged.acl);
    writer.tables.settings.has_acl_copies |= is_of_copy && writer.tables.copies.has_begun();
    push::stop_all(writer);
    let Writer {
        tables,
        index,
        events,
        ..
    } = writer;
    let index = *index;
    tables.backup.history.restored = index;

    // A lock that its holder loses has its lock delay.
    for row in tables.sessions.iter() {
        let is_lost = |key: &&Key| staged.kv.lock(key).session != Some(row.id);
        let released = tables
            .kv
            .held
            .seconds_of(row.id)
            .filter(is_lost)
            .cloned()
            .collect();
        events.push(session::ended(row, released));
    }
    events.extend(staged.sessions.iter().map(|row| session::begun(row.id)));

    let earlier = replace(&mut tables.catalog, staged.catalog);
    tables.kv = staged.kv;
    tables.sessions.lock_delays = replace(&mut tables.sessions, staged.sessions).lock_delays;
    if staged.history.has_begun() {
        let earlier = replace(&mut tables.history, staged.history);
        if tables.has_safety_rules() {
            tables.history.keep_off(index, &earlier);
        }
        tables.history.add_restore(highest, index);
    } else if tables.history.has_begun() {
        tables.history = tables.history.emptied(index);
    }
    let mesh = Arc::make_mut(&mut tables.connect.mesh);
    if tables.system.level >= LEVEL_MESH {
        mesh.entries = staged.connect.mesh.entries.clone();
        mesh.entries.indexes = EntryIndexes {
            all: index,
            gateways: index,
        };
    }
    if !staged.connect.roots.is_empty() {
        mesh.ca = staged.connect.mesh.ca.clone();
        let replaced = replace(&mut tables.connect.roots, staged.connect.roots);
        tables.connect.index = index;
        if tables.system.level >= LEVEL_EXPIRY {
            tables.connect.reconcile_after_restore(&replaced, index);
        }
    }
    tables.coordinates = staged.coordinates;
    tables.prepared = staged.prepared;
    tables.settings.autopilot = staged
        .settings
        .autopilot
        .or(tables.settings.autopilot.take());
    tables.settings.feature_gates = staged
        .settings
        .feature_gates
        .or(tables.settings.feature_gates.take());
    tables.kv.index = index;
    tables.sessions.index = index;
    tables.coordinates.index = index;
    tables.catalog.indexes.all = TableIndexes {
        nodes: index,
        services: index,
        checks: index,
        ..TableIndexes::default()
    };
    keep_running_agents(writer, &earlier);
    writer.events.extend([Event::Restored, Event::Reset]);
}

/// Replaces only the tokens, policies and so on.
pub(super) fn only_acl(writer: &mut Writer<'_>, staged: AclTables, highest: Index) {
    continue_above(writer, highest);
    replace_acl(writer, staged);
    writer.events.extend([
        Event::Restored,
        Event::Acl {
            changes_rights: true,
        },
    ]);
}

fn continue_above(writer: &mut Writer<'_>, highest: Index) {
    let gap = (highest.0 + 1).saturating_sub(writer.index.0);
    writer.tables.system.index_base += gap;
    writer.index.0 += gap;
}

pub(super) fn has_tokens(staged: &AclTables) -> bool {
    staged.list(AclKind::Token).next().is_some()
}

/// A backup without tokens keeps the cluster's tokens, and no backup lets anybody bootstrap again.
fn replace_acl(writer: &mut Writer<'_>, mut staged: AclTables) {
    if !has_tokens(&staged) {
        return;
    }
    if staged.indexes.bootstrap.0 == 0 {
        staged.indexes.bootstrap = writer.tables.acl.indexes.bootstrap;
    }
    staged.indexes.changed = AclKind::ALL
        .into_iter()
        .map(|kind| (kind, writer.index))
        .collect_map();
    // The rows of another origin are this datacenter's own.
    writer.tables.settings.has_acl_copies &= staged.origin() == writer.tables.acl.origin();
    writer.tables.acl = staged;
}

/// An agent that runs keeps its node, so that its programs can create sessions at once. If the
/// backup has a node of that name, the agent takes its place, with its services and sessions.
fn keep_running_agents(writer: &mut Writer<'_>, earlier: &CatalogTables) {
    for node in earlier.all_nodes() {
        let health = earlier.check(&node.node, &SERF_HEALTH.into());
        let Some(health) = health.filter(|check| check.status == CheckStatus::Passing) else {
            continue;
        };
        let tables = &mut writer.tables.catalog;
        if tables
            .node(&node.node)
            .is_some_and(|restored| restored.id != node.id)
        {
            tables.unload_node(&node.node);
        }
        // No other id has the name, so none of these is refused.
        let _ = catalog::put_node(writer, node);
        let _ = catalog::put_check(writer, &node.node, health);
        if let Some(server) = earlier.service(&node.node, &SERVER_SERVICE.into()) {
            let _ = catalog::put_service(writer, &node.node, server);
        }
    }
}

/// Writes and deletes keys as a client would, until a prefix is as in the backup. A held key
/// stays as it is.
pub(super) fn keys(writer: &mut Writer<'_>, staged: &KvTables, prefix: &Key) {
    let earlier = writer.tables.kv.clone();
    for row in earlier.under(prefix) {
        let key = row.key_owned();
        if staged.get(&key).is_none() && !push::locks::is_held(writer.tables, row.key()) {
            kv::replace(writer, &key, None);
        }
    }
    for row in staged.under(prefix) {
        let key = row.key_owned();
        let flags = row.flags();
        let is_same = |now: &Arc<KvRow>| (now.value(), now.flags()) == (row.value(), flags);
        if !earlier.get(&key).is_some_and(is_same) && !push::locks::is_held(writer.tables, &key.0) {
            kv::replace(writer, &key, Some(row));
        }
    }
}
