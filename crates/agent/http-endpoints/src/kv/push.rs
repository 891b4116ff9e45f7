//! `/v1/kv-push/`: writes many keys at one index, either for all nodes at once or as a staged
//! rollout.
//!
//! Such a write is called a push. A staged rollout is a push that reaches the nodes in steps, with
//! a look at their health checks after each step. A follower is a node that syncs keys to local
//! files or programs. A held key is one that a session has locked, and a push skips it.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

use hyper::StatusCode;
use tribune_api::push::{
    self as wire, KeyEdit, PUSH_BYTES_MAX, PUSH_KEYS_MAX, RolloutState, Written,
};
use tribune_api::time::GoTime;
use tribune_base::entropy::random_u64;
use tribune_cluster::Write;
use tribune_http_api::options::Options;
use tribune_http_api::{Api, Call, HttpError, json_body, options};
use tribune_http_server::Reply;
use tribune_http_server::mux::clean;
use tribune_http_server::params::is_printable;
use tribune_ordering::{CollectOrdered as _, Order as _};
use tribune_state::catalog::{Catalog, CatalogQuery};
use tribune_state::filter::{Filter, NODE};
use tribune_state::history::DryRunRequest;
use tribune_state::kv::{KvRow, Lock};
use tribune_state::push::{
    self, Edit, End, Follower, PushCommand, Rollout, RolloutPlan, STOPPED_BY_HAND, check_edits,
};
use tribune_state::query::TypedQuery;
use tribune_state::{Command, Index, Key, NodeName, Query, Tenancy, query};

use super::audited_keys::ChangedKeys;
use super::common;
use super::common::{duration, number};
use super::held::{self, WrittenAndHeld};

/// The size limit of a push's body. It allows for the values in base64, and for keys of about 500
/// bytes each.
const BODY_BYTES_MAX: usize = PUSH_BYTES_MAX / 3 * 4 + PUSH_KEYS_MAX * 600;
/// The default wait after each step of a rollout, before health checks are examined. It exceeds the
/// usual interval of a health check.
const HOLD_MS_DEFAULT: u64 = 15_000;
const TIMEOUT_MS_DEFAULT: u64 = 120_000;
const STEPS_MAX: usize = 20;
/// The longest key that `/v1/kv-push/` accepts in its body. A key is read by putting it in a URL,
/// so it must not be too long for one. This limit still allows any Linux file path as a key.
const PUSH_KEY_BYTES_MAX: usize = 4 << 10;

const NO_NODE: &str = "no running node matches and applies these keys: see `tribune kv applied`";
const ALL_CRITICAL: &str = "already have a critical check, so a step would prove nothing. Repair \
                            one, or push without steps";

/// A parsed request to write many keys atomically. A dry run of such a write uses this type too.
struct Push {
    prefix: Key,
    edits: Vec<Edit>,
    /// The steps of a staged rollout, or `None` if all nodes get the new values at once.
    plan: Option<Arc<RolloutPlan>>,
    cas: Option<Index>,
    write: Write,
}

impl Push {
    /// Builds a push from a request: parses it, and plans the steps if it is a staged rollout.
    async fn parse(api: &Api, call: Call) -> Result<Push, HttpError> {
        let prefix = common::allowed_target(api, &call)?.key;
        let write = options::write_of_keys(&call, &api.config)?;
        let rollout = RolloutParams::parse(&call)?;
        let cas = number(&call, "cas")?.map(Index);
        let is_staged = rollout.is_some();
        let lacks_final_slash = prefix.0.last().is_some_and(|last| *last != b'/');
        if is_staged && lacks_final_slash {
            return Err(HttpError::bad(
                "the prefix of a staged rollout must end with a slash",
            ));
        }
        let sent: Vec<KeyEdit> = json_body(call.body, BODY_BYTES_MAX).await?;
        for edit in &sent {
            let label = if edit.delete { "delete key" } else { "set key" };
            call.notes.name(label, &edit.key);
        }
        let edits = validate_edits(api, sent)?;
        // A staged rollout gives the new values to a few nodes at a time. To assign the nodes to
        // its steps, `plan` asks the cluster which nodes use these keys.
        let plan = match rollout {
            Some(rollout) => Some(Arc::new(rollout.plan(api, &write, &prefix, &edits).await?)),
            None => None,
        };
        Ok(Push {
            prefix,
            edits,
            plan,
            cas,
            write,
        })
    }
}

/// Lists the keys that a multi-key write to `/v1/kv-push/` would change. Nothing is written.
pub async fn try_push(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let layout = api.layout(&call.params);
    let Push {
        prefix,
        mut edits,
        cas,
        write,
        ..
    } = Push::parse(&api, call).await?;
    let trial = DryRunRequest::Push {
        prefix: prefix.clone(),
        cas,
    };
    common::try_out(&api, trial, &write).await?;
    if !edits.is_empty() {
        edits = effective_edits(&api, &write, &prefix, edits).await?;
    }
    let keys: Vec<_> = edits
        .iter()
        .map(|edit| edit.row.key_owned().to_string())
        .collect();
    Ok(Reply::json(&keys, layout))
}

/// Returns the edits that a push would really carry out now: those that change something, and whose
/// key no session has locked.
async fn effective_edits(
    api: &Api,
    write: &Write,
    prefix: &Key,
    edits: Vec<Edit>,
) -> Result<Vec<Edit>, HttpError> {
    let stored_rows = api
        .cluster
        .read(query::kv_list(prefix.clone()), common::read_before(write))
        .await?;
    let locked_rows = held::rows(api, prefix, common::read_before(write)).await;
    let mut edits = check_edits(prefix, edits, |key| find_row(&stored_rows, &key.0))
        .map_err(common::refused)?;
    edits.retain(|edit| find_row(&locked_rows, edit.row.key()).is_none());
    Ok(edits)
}

fn find_row<'a>(sorted_rows: &'a [Arc<KvRow>], key: &[u8]) -> Option<&'a Arc<KvRow>> {
    let position = sorted_rows
        .binary_search_by(|row| row.key().cmp(key))
        .ok()?;
    sorted_rows.get(position)
}

/// Writes many keys at one index, or starts their staged rollout.
pub async fn push(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let layout = api.layout(&call.params);
    let notes = call.notes.clone();
    let Push {
        prefix,
        edits,
        plan,
        cas,
        write,
    } = Push::parse(&api, call).await?;
    // A large write is split into several Raft commands. The keys change only when the last command
    // is applied, so keep only the result of that one.
    let mut written = Written::default();
    for command in push::commands(random_u64(), prefix.clone(), edits.clone(), plan) {
        written = common::propose(&api, Command::Push(command.with_cas(cas)), &write).await?;
    }

    // If some keys were not written, find out which of them were skipped because of a lock.
    let wrote_all = written.keys == edits.len() as u64;
    let locked_rows = if wrote_all {
        Vec::new()
    } else {
        held::rows(&api, &prefix, common::read_before(&write)).await
    };
    let held = held::names(skipped_rows(&edits, &locked_rows));
    for key in &held {
        notes.name("keep held key", key);
    }
    Ok(Reply::json(&WrittenAndHeld { written, held }, layout))
}

/// Returns the locked rows that `edits` would have changed. A row that already has the requested
/// value and flags does not count as skipped.
fn skipped_rows<'a>(edits: &[Edit], locked_rows: &'a [Arc<KvRow>]) -> Vec<&'a Arc<KvRow>> {
    let mut skipped = Vec::new();
    for edit in edits {
        let Some(row) = find_row(locked_rows, edit.row.key()) else {
            continue;
        };
        let is_same = row.value() == edit.row.value() && row.flags() == edit.row.flags();
        if edit.is_delete || !is_same {
            skipped.push(row);
        }
    }
    skipped
}

/// Validates the edits of a push. Rejects keys that `/v1/kv/` would refuse to write, or could not
/// read back.
fn validate_edits(api: &Api, sent: Vec<KeyEdit>) -> Result<Vec<Edit>, HttpError> {
    let bytes: usize = sent.iter().map(|edit| edit.value.0.len()).sum();
    if sent.len() > PUSH_KEYS_MAX || bytes > PUSH_BYTES_MAX {
        let limits = format!("{PUSH_KEYS_MAX} keys and {PUSH_BYTES_MAX} bytes");
        let actual = format!("{} keys and {bytes} bytes", sent.len());
        return Err(too_large(format!(
            "the push has {actual}: the limits are {limits}"
        )));
    }
    sent.into_iter()
        .map(|edit| validate_edit(api, edit))
        .collect()
}

fn validate_edit(api: &Api, edit: KeyEdit) -> Result<Edit, HttpError> {
    let KeyEdit {
        key,
        value,
        flags,
        delete,
        index,
    } = edit;
    let name = key.as_bytes();
    if key.is_empty() {
        return Err(HttpError::bad(tribune_api::messages::MISSING_KEY));
    }
    common::refuse_blocked(api, &key)?;

    // Validate the key's name only for a write. A key that was stored through another endpoint may
    // break these rules, and it must be possible to delete that key.
    if !delete {
        if let Some(complaint) = super::key_complaint(name) {
            return Err(HttpError::bad(format!("{key:?}: {complaint}")));
        }
        let is_plain = *clean(name) == *name && !key.starts_with('/') && is_printable(name);
        if !is_plain {
            return Err(HttpError::bad(format!("{key:?}: invalid key name")));
        }
        if name.len() > PUSH_KEY_BYTES_MAX {
            let start = key.chars().take(80).collect::<String>();
            return Err(too_large(format!(
                "the key {start:?}... is longer than 4 KiB"
            )));
        }
    }

    let bytes = value.0.len();
    let bytes_max = api.config.limits.kv_value_bytes_max;
    if bytes > bytes_max {
        return Err(too_large(format!(
            "{key:?} has {bytes} bytes: the limit is {bytes_max}"
        )));
    }

    let value = if delete { &[][..] } else { &value.0 };
    let not_written_yet = Index(0);
    let row = KvRow::new(
        Tenancy::default(),
        name,
        value,
        flags,
        Lock::default(),
        not_written_yet,
    );
    Ok(Edit {
        row: Arc::new(row),
        is_delete: delete,
        expected: index.map(Index),
    })
}

fn too_large(message: String) -> HttpError {
    HttpError::new(StatusCode::PAYLOAD_TOO_LARGE, message)
}

/// The parameters of a staged rollout.
struct RolloutParams {
    filter: Option<Filter>,
    /// What percentage of the nodes that match `filter` should have the new values after each step
    /// of the rollout, such as `[10, 50]`. The final step, which reaches all nodes, is not listed.
    percents: Vec<usize>,
    hold_ms: u64,
    timeout_ms: u64,
}

impl RolloutParams {
    /// Parses the parameters of a staged rollout. Returns `None` if the push is meant for all nodes
    /// at once.
    fn parse(call: &Call) -> Result<Option<RolloutParams>, HttpError> {
        let to = call.params.find("to");
        let percent = call.params.find("percent");
        let hold_ms = duration(call, "hold")?;
        let timeout_ms = duration(call, "timeout")?;
        if to.is_none() && percent.is_none() {
            if hold_ms.is_some() || timeout_ms.is_some() {
                return Err(HttpError::bad(
                    "hold and timeout are for a staged rollout: give to or percent",
                ));
            }
            return Ok(None);
        }
        if to.is_some_and(|text| text.trim().is_empty()) {
            return Err(HttpError::bad(
                "to is empty, which would select all nodes: give a filter",
            ));
        }
        let filter = to.map(|text| Filter::new(text, &NODE)).transpose();
        let filter = filter.map_err(|error| HttpError::bad(format!("to: {error}")))?;
        let message =
            "percent must be a list of at most 20 increasing numbers up to 100, such as 10,50,100";
        // Without `percent`, all nodes that the filter selects form one step.
        let mut percents =
            parse_percents(percent.unwrap_or("100")).ok_or(HttpError::bad(message))?;
        // A rollout ends with an extra step that reaches all nodes. Without a node filter, a step
        // of 100 percent would duplicate it.
        if filter.is_none() {
            percents.retain(|percent| *percent < 100);
        }
        let hold_ms = hold_ms.unwrap_or(HOLD_MS_DEFAULT);
        let timeout_ms = timeout_ms.unwrap_or(TIMEOUT_MS_DEFAULT);
        Ok(Some(RolloutParams {
            filter,
            percents,
            hold_ms,
            timeout_ms,
        }))
    }

    /// Decides which nodes receive the new values in each step of the rollout. Only nodes that sync
    /// one of the changed keys take part, in the order of their names.
    ///
    /// Nodes that already have a critical check are left out, because their health could not show
    /// whether the new values break something.
    async fn plan(
        self,
        api: &Api,
        write: &Write,
        prefix: &Key,
        edits: &[Edit],
    ) -> Result<RolloutPlan, HttpError> {
        let read = common::read_before(write);
        let changes = effective_edits(api, write, prefix, edits.to_vec()).await?;
        let mut changed_keys: Vec<&[u8]> = changes.iter().map(|edit| edit.row.key()).collect();
        changed_keys.order();
        let contains_change = |synced_prefix: &Key| has_key_under(&changed_keys, synced_prefix);

        // Read which nodes match the filter, and which nodes sync keys under the prefix.
        let query = Query::Catalog(CatalogQuery {
            filter: self.filter,
            ..Catalog::Nodes.into()
        });
        let nodes_query = TypedQuery {
            query,
            rows: query::nodes().rows,
        };
        let options = Options {
            read: read.clone(),
            ..Options::default()
        };
        let matching_rows = api.read(nodes_query, &options).await?;
        let matching_names: HashSet<NodeName> =
            matching_rows.iter().map(|row| row.node.folded()).collect();
        let followers = api
            .cluster
            .read(query::followers(prefix.clone()), read)
            .await?;
        if followers.iter().any(Follower::is_hidden) {
            let message = "a staged rollout needs to read all nodes that apply these keys, and \
                           their prefixes";
            return Err(HttpError::new(StatusCode::FORBIDDEN, message));
        }

        // Select the nodes for the rollout. Each must be alive, must match the request's filter,
        // and must be copying at least one of the changed keys to its local files or programs.
        let selected = followers.iter().filter(|follower| {
            !follower.is_down
                && follower.prefixes.keys().any(contains_change)
                && matching_names.contains(&follower.node.folded())
        });
        let (critical, healthy): (Vec<_>, Vec<_>) =
            selected.partition(|follower| follower.is_critical);
        let nodes: Vec<_> = healthy
            .iter()
            .map(|follower| follower.node.folded())
            .collect();
        let changes_reach_no_node = nodes.is_empty() && !changed_keys.is_empty();
        if changes_reach_no_node {
            let message = match critical.first() {
                Some(first) => {
                    format!("{} and all other selected nodes {ALL_CRITICAL}", first.node)
                }
                None => NO_NODE.to_owned(),
            };
            return Err(HttpError::bad(message));
        }

        Ok(RolloutPlan {
            steps: split_into_steps(&nodes, &self.percents),
            hold_ms: self.hold_ms,
            timeout_ms: self.timeout_ms,
        })
    }
}

/// Parses a list such as `10,50,100`. Returns `None` unless it has at most `STEPS_MAX` increasing
/// numbers from 1 to 100.
fn parse_percents(list: &str) -> Option<Vec<usize>> {
    let mut percents: Vec<usize> = Vec::new();
    for text in list.split(',') {
        percents.push(text.trim().parse().ok()?);
    }
    let is_valid = percents.is_sorted_by(|one, next| one < next)
        && percents.len() <= STEPS_MAX
        && percents.iter().all(|percent| (1..=100).contains(percent));
    is_valid.then_some(percents)
}

/// True if one of `sorted_keys` begins with `prefix`.
fn has_key_under(sorted_keys: &[&[u8]], prefix: &Key) -> bool {
    let position = sorted_keys.partition_point(|key| *key < prefix.as_bytes());
    let candidate = sorted_keys.get(position);
    candidate.is_some_and(|key| key.starts_with(&prefix.0))
}

/// Splits `nodes` into the steps of a rollout. `percents` are cumulative: with 10 nodes, `[10, 50,
/// 100]` gives steps of 1, 4 and 5 nodes. Empty steps are left out.
fn split_into_steps(nodes: &[NodeName], percents: &[usize]) -> Vec<BTreeSet<NodeName>> {
    let mut steps = Vec::new();
    let mut start = 0;
    for percent in percents {
        let end = (nodes.len() * percent).div_ceil(100);
        if end > start {
            steps.push(nodes.iter().take(end).skip(start).cloned().collect_set());
        }
        start = end;
    }
    steps
}

/// Lists the staged rollouts whose prefix overlaps the requested one, newest first. Supports
/// blocking queries.
pub async fn rollouts(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let options = Options::parse(&call, &api.config)?;
    let found = api
        .read(query::rollouts(common::target(&call).key), &options)
        .await?;
    let rollouts: Vec<_> = found.iter().map(|rollout| to_wire(rollout)).collect();
    Ok(api
        .meta(found.shared(), &options)
        .put(Reply::json(&rollouts, api.layout(&call.params))))
}

/// Converts a stored rollout to its JSON form.
fn to_wire(rollout: &Rollout) -> wire::Rollout {
    let names = |nodes: &BTreeSet<NodeName>| nodes.iter().map(ToString::to_string).collect();
    wire::Rollout {
        id: rollout.id.0,
        prefix: rollout.prefix.to_string(),
        time: GoTime::from_unix_ms(rollout.wall_ms),
        author: rollout.by.author.to_string(),
        reason: rollout.by.reason.clone(),
        keys: rollout.keys,
        steps: rollout.plan.steps.iter().map(names).collect(),
        step: rollout.begun.len(),
        written: rollout.written().unwrap_or_default().0,
        state: match &rollout.end {
            None => RolloutState::Running,
            Some(End { is_undone, .. }) if *is_undone => RolloutState::Undone,
            Some(End { error, .. }) if error.is_empty() => RolloutState::Done,
            Some(_) => RolloutState::Failed,
        },
        error: rollout
            .end
            .as_ref()
            .map_or("", |end| end.error.as_str())
            .to_owned(),
    }
}

/// Stops the staged rollout under a KV prefix, and undoes its changes. Keys that the rollout has
/// already written are restored only if no other write has changed any of them since.
pub async fn stop(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let prefix = common::allowed_target(&api, &call)?.key;
    let id = number(&call, "id")?.map(Index);
    let audited_keys = ChangedKeys::before(&api, &call.notes, &call.caller, &prefix).await;
    let stop = PushCommand::Stop {
        prefix,
        id,
        why: STOPPED_BY_HAND.to_owned(),
    };
    let write = options::write_of_keys(&call, &api.config)?;
    let written = common::propose(&api, Command::Push(stop), &write).await?;
    audited_keys.name(&api).await;
    Ok(Reply::json(&written, api.layout(&call.params)))
}
