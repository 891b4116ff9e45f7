//! Reads the data that this datacenter replicates from another one, its *source*, while some
//! servers still run an older version. It uses only the queries that every version understands, so
//! it reads all rows each time. With the rows it returns *origins*: values that identify the source
//! cluster, and so reveal whether that cluster has been replaced.

use std::sync::Arc;
use std::time::Duration;

use tribune_cluster::{Cluster, ClusterError, Read, Wait};
use tribune_federation::{CopyError, EarlierRows};
use tribune_state::acl::{ANONYMOUS_ID, AclKind, AclQuery};
use tribune_state::config_entry::EntryQuery;
use tribune_state::replication::{CopiedRow, CopyScope};
use tribune_state::{Caller, Index, Key, query};

use super::source_error;

/// The time limit of a blocking query to the datacenter that we replicate from.
///
/// While some servers run an older version of Tribune, replication must read all rows again after
/// every change. Each time this limit expires, the replication task checks whether all servers have
/// been upgraded. If so, it switches to fetching only the changes.
const QUIET_TIME_MAX: Duration = Duration::from_secs(10);

/// Waits for a change to the rows of `scope` in the datacenter `source`, with a blocking query at
/// `index`. Waits for at most `QUIET_TIME_MAX`.
pub(super) async fn change(
    source: &dyn Cluster,
    scope: &CopyScope,
    token: &Caller,
    index: Index,
) -> Result<(), ClusterError> {
    let query = match scope {
        // We want to wait until any ACL token, role or policy changes. All ACL data shares one
        // index, so a blocking query for any of it will do. Use `own_rules`, which reads the rules
        // of the caller's own token, and ignore its result.
        CopyScope::Access | CopyScope::Policies => query::own_rules().query,
        CopyScope::Entries => query::entries(EntryQuery::Copies).query,
        CopyScope::Keys(prefix) => query::kv_list(prefix.clone()).query,
    };
    // A query at index 0 would not block, so the index is at least 1.
    let wait = Some(Wait {
        index: index.max(Index(1)),
        max: QUIET_TIME_MAX,
    });
    let read = Read {
        wait,
        ..Read::of(token)
    };
    source.ask(query, read).await?;
    Ok(())
}

/// Reads all rows that `scope` selects from `source`, the datacenter that we replicate from. Uses
/// only queries that older versions of Tribune also understand.
pub(super) async fn rows(
    source: &dyn Cluster,
    scope: &CopyScope,
    token: &Caller,
) -> Result<EarlierRows, CopyError> {
    match scope {
        // One function reads all ACL data for both scopes, although `Policies` does not include
        // tokens. The crate `tribune_federation` later drops the tokens that this datacenter should
        // not store.
        CopyScope::Access | CopyScope::Policies => {
            read_acl_rows(source, token).await.map_err(source_error)
        }
        CopyScope::Entries => read_config_entries(source, token)
            .await
            .map_err(source_error),
        CopyScope::Keys(prefix) => read_keys(source, prefix, token).await,
    }
}

async fn read_acl_rows(source: &dyn Cluster, token: &Caller) -> Result<EarlierRows, ClusterError> {
    // Get the other datacenter's current ACL index, so that a later blocking query can wait for the
    // next change there. The query `own_rules` reads the rules of our own token. Only its index
    // matters here, which rises whenever any token, role or policy changes.
    let index = source
        .read(query::own_rules(), Read::of(token))
        .await?
        .shared()
        .answer()
        .index;
    let mut collected = EarlierRows {
        index,
        ..EarlierRows::default()
    };
    // Tokens refer to roles and policies, and roles refer to policies. Reading them in this order
    // means that a policy or role that is created meanwhile cannot be missed while a row that
    // refers to it is included.
    for kind in [AclKind::Token, AclKind::Role, AclKind::Policy] {
        let rows = source
            .read(query::acl(AclQuery::List(kind)), Read::of(token))
            .await?;
        // We must be able to notice if the cluster that we replicate from is replaced by a new one.
        // Every new cluster creates its anonymous ACL token afresh, so that token's creation time
        // identifies the cluster. Record the time in `origins`.
        let anonymous = rows.iter().filter(|row| row.id == ANONYMOUS_ID);
        collected
            .origins
            .extend(anonymous.filter_map(|row| Some(row.token()?.created_ms.to_string())));
        collected
            .rows
            .extend(rows.iter().map(|row| CopiedRow::Acl(Arc::new(row.clone()))));
    }
    Ok(collected)
}

async fn read_config_entries(
    source: &dyn Cluster,
    token: &Caller,
) -> Result<EarlierRows, ClusterError> {
    let rows = source
        .read(query::entries(EntryQuery::Copies), Read::of(token))
        .await?;
    // If the cluster that we replicate from is replaced by an unrelated one, its data must not
    // overwrite ours. A new cluster generates new CA roots, so the ids of the roots serve to
    // identify the cluster. Read them, and return them in `origins`.
    let trust = source.read(query::trust(), Read::of(token)).await?;
    Ok(EarlierRows {
        rows: rows.iter().cloned().map(CopiedRow::Entry).collect(),
        origins: trust.roots.iter().map(|root| root.id.clone()).collect(),
        is_restored: false,
        index: rows.shared().answer().index,
    })
}

async fn read_keys(
    source: &dyn Cluster,
    prefix: &Key,
    token: &Caller,
) -> Result<EarlierRows, CopyError> {
    let rows = source
        .read(query::kv_list(prefix.clone()), Read::of(token))
        .await;
    let rows = rows.map_err(source_error)?;
    // Ask the other datacenter for the id of its cluster, so that we notice if that cluster is
    // replaced. This query also fails unless our token may read the whole prefix. That matters
    // because the query for `rows` above silently omits the keys that the token may not read.
    let origin = source
        .read(query::keys_origin(prefix.clone()), Read::of(token))
        .await;
    // `rows` holds the keys that were read from another datacenter, and `origin` holds the id of
    // the cluster there. They come from two separate queries, and the cluster may have been rebuilt
    // or restored in between. To detect that, `of` checks that both answers show the same first key
    // and `CreateIndex`. If not, it clears `origin.cluster`, and this function fails below.
    let origin = origin.map_err(source_error)?.of(&rows);
    let has_source_changed = origin.cluster.is_empty();
    // Fail if ACLs have filtered any keys out of `rows`. Replication would take the missing keys
    // for deleted, and delete them here too. The second query above has checked that our token may
    // read the whole prefix, but the token may have gained that permission only after `rows` was
    // read.
    if rows.shared().answer().is_filtered {
        return Err(CopyError::Denied(
            "it cannot read all keys of the prefix".to_owned(),
        ));
    }
    if has_source_changed {
        return Err(CopyError::Request(
            "the source changed while it was read".to_owned(),
        ));
    }
    Ok(EarlierRows {
        rows: rows.iter().cloned().map(CopiedRow::Key).collect(),
        origins: vec![origin.cluster],
        // `start_index` is the index at which the other datacenter's cluster was last restored from
        // a backup, or recovered after losing its quorum. It is 1 if neither has happened.
        is_restored: origin.start_index > 1,
        index: rows.shared().answer().index,
    })
}
