//! The items of `api::kv`, `api::txn`, `api::session`, `api::event`, `api::feed`.

use std::fmt::Debug;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;
use tribune_client::api;

use super::{Auto, Data, Json};

all_fields! { api::event::UserEvent =>
    id: String, name: String, payload: api::json::Base64, node_filter: String,
    service_filter: String, tag_filter: String, version: u64, ltime: u64
}
implements! { api::event::UserEvent => Auto + Data + Json + Default + Eq }

all_fields! { api::feed::Bookmark => index: u64, known_leader: bool, last_contact: u64 }
implements! { api::feed::Bookmark => Auto + Data + Json + Copy + Default + Eq }

all_fields! { api::feed::Change<T> =>
    index: u64, node: String, name: String, service: String, deleted: bool, more: bool,
    hash: String, before: Option<T>, after: Option<T>
}
implements! { [T: Send] api::feed::Change<T> => Send }
implements! { [T: Sync] api::feed::Change<T> => Sync }
implements! { [T: Unpin] api::feed::Change<T> => Unpin }
implements! { [T: UnwindSafe] api::feed::Change<T> => UnwindSafe }
implements! { [T: RefUnwindSafe] api::feed::Change<T> => RefUnwindSafe }
implements! { [T: Clone] api::feed::Change<T> => Clone }
implements! { [T: Debug] api::feed::Change<T> => Debug }
implements! { [T: PartialEq] api::feed::Change<T> => PartialEq }
implements! { [T: Eq] api::feed::Change<T> => Eq }
implements! { [T: Serialize] api::feed::Change<T> => Serialize }
implements! { [T: DeserializeOwned] api::feed::Change<T> => DeserializeOwned }

all_fields! { api::feed::Reset => reason: String }
implements! { api::feed::Reset => Auto + Data + Json + Default + Eq }

all_fields! { api::feed::StreamError => status: u16, message: String }
implements! { api::feed::StreamError => Auto + Data + Json + Default + Eq }

all_fields! { api::kv::KvPair =>
    lock_index: u64, key: String, flags: u64, value: api::json::Base64, session: String,
    create_index: u64, modify_index: u64
}
implements! { api::kv::KvPair => Auto + Data + Json + Default + Eq }
const _: usize = api::kv::history::REASON_BYTES_MAX;

all_fields! { api::kv::history::DryRun =>
    refused: String, changes: Vec<api::kv::history::KeyDiff>, nodes: Vec<String>,
    listeners: Vec<api::kv::push::Listener>
}
implements! { api::kv::history::DryRun => Auto + Data + Json + Default + Eq }

all_fields! { api::kv::history::HistoryLimits =>
    prefix: String, history: u32, age: String, bytes: u64, used_bytes: u64
}
implements! { api::kv::history::HistoryLimits => Auto + Data + Json + Default + Eq }

all_fields! { api::kv::history::KeyDiff =>
    key: String, before: Option<api::kv::KvPair>, after: Option<api::kv::KvPair>
}
implements! { api::kv::history::KeyDiff => Auto + Data + Json + Default + Eq }

all_fields! { api::kv::history::KeyVersion =>
    key: String, index: u64, time: Option<api::duration::time::GoTime>, author: String,
    reason: String, deleted: bool, missing: bool, flags: u64, value: api::json::Base64
}
implements! { api::kv::history::KeyVersion => Auto + Data + Json + Default + Eq }
const _: usize = api::kv::push::PUSH_BYTES_MAX;
const _: usize = api::kv::push::PUSH_KEYS_MAX;

all_variants! { api::kv::push::NodeState => Current, Behind, Silent, Down, Failed }
implements! { api::kv::push::NodeState =>
    Auto + Data + Json + Copy + Default + Eq + PartialOrd + Ord
}
fn push_node_state_name(this: api::kv::push::NodeState) -> &'static str {
    this.name()
}

all_variants! { api::kv::push::RolloutState => Running, Done, Undone, Failed }
implements! { api::kv::push::RolloutState => Auto + Data + Json + Copy + Default + Eq }

all_fields! { api::kv::push::Applied =>
    nodes: Vec<api::kv::push::NodeProgress>, listeners: Vec<api::kv::push::Listener>,
    incomplete: bool
}
implements! { api::kv::push::Applied => Auto + Data + Json + Default + Eq }

all_fields! { api::kv::push::KeyEdit =>
    key: String, value: api::json::Base64, flags: u64, delete: bool, index: Option<u64>
}
implements! { api::kv::push::KeyEdit => Auto + Data + Json + Default + Eq }

all_fields! { api::kv::push::KeysVersion => index: u64, pushes: Vec<u64> }
implements! { api::kv::push::KeysVersion => Auto + Data + Json + Default + Eq }

all_fields! { api::kv::push::Listener =>
    node: String, address: String, key: String, recurse: bool, feed: bool
}
implements! { api::kv::push::Listener => Auto + Data + Json + Default + Eq + PartialOrd + Ord }
fn push_listener_follows(this: &api::kv::push::Listener, key: &[u8], recurse: bool) -> bool {
    this.follows(key, recurse)
}

all_fields! { api::kv::push::NodeKeys =>
    version: api::kv::push::KeysVersion, steps_index: u64, keys: Vec<api::kv::KvPair>
}
implements! { api::kv::push::NodeKeys => Auto + Data + Json + Default + Eq }

all_fields! { api::kv::push::NodeProgress =>
    node: String, state: api::kv::push::NodeState, error: String, age_ms: u64,
    syncs: Vec<api::kv::push::SyncStatus>
}
implements! { api::kv::push::NodeProgress => Auto + Data + Json + Default + Eq }

all_fields! { api::kv::push::Rollout =>
    id: u64, prefix: String, time: api::duration::time::GoTime, author: String, reason: String,
    keys: u64, steps: Vec<Vec<String>>, step: usize, written: u64,
    state: api::kv::push::RolloutState, error: String
}
implements! { api::kv::push::Rollout => Auto + Data + Json + Default + Eq }

all_fields! { api::kv::push::SyncStatus =>
    name: String, prefix: String, applied: Option<api::kv::push::KeysVersion>, hash: String,
    failed: Option<api::kv::push::KeysVersion>, error: String
}
implements! { api::kv::push::SyncStatus => Auto + Data + Json + Default + Eq }

all_fields! { api::kv::push::Written => index: u64, keys: u64 }
implements! { api::kv::push::Written => Auto + Data + Json + Copy + Default + Eq }

const _: fn(api::duration::GoDuration) -> api::session::LockDelay = api::session::LockDelay;
implements! { api::session::LockDelay => Auto + Data + Json + Copy + Default + Eq + From<Duration> }

all_fields! { api::session::ServiceCheck => id: String, namespace: String }
implements! { api::session::ServiceCheck => Auto + Data + Json + Default + Eq }

all_fields! { api::session::Session =>
    id: String, name: String, node: String, lock_delay: api::duration::GoDuration, behavior: String,
    ttl: String, node_checks: Option<Vec<String>>,
    service_checks: Option<Vec<api::session::ServiceCheck>>, checks: Vec<String>, create_index: u64,
    modify_index: u64
}
implements! { api::session::Session => Auto + Data + Json + Default + Eq }

all_fields! { api::session::SessionCreate =>
    node: String, name: String, lock_delay: Option<api::session::LockDelay>,
    checks: Option<Vec<String>>, node_checks: Option<Vec<String>>,
    service_checks: Option<Vec<api::session::ServiceCheck>>, behavior: String, ttl: String
}
implements! { api::session::SessionCreate => Auto + Data + Json + Default + Eq }
fn session_session_create_with_ttl(ttl: Duration) -> api::session::SessionCreate {
    api::session::SessionCreate::with_ttl(ttl)
}

all_fields! { api::session::SessionCreated => id: String }
implements! { api::session::SessionCreated => Auto + Data + Json + Default + Eq }

all_variants! { api::txn::TxnResult =>
    Kv(api::kv::KvPair), Node(api::catalog::Node), Service(Box<api::service::NodeService>),
    Check(Box<api::health::HealthCheck>)
}
implements! { api::txn::TxnResult => Auto + Data + Json }

all_fields! { api::txn::CheckOp => verb: String, check: api::health::HealthCheck }
implements! { api::txn::CheckOp => Auto + Data + Json + Default }

all_fields! { api::txn::KvOp =>
    verb: String, key: String, value: api::json::Base64, flags: u64, index: u64, session: String,
    namespace: String, partition: String
}
implements! { api::txn::KvOp => Auto + Data + Json + Default + Eq }

all_fields! { api::txn::NodeOp => verb: String, node: api::catalog::Node }
implements! { api::txn::NodeOp => Auto + Data + Json + Default }

all_fields! { api::txn::QueryMeta =>
    index: u64, last_contact: u64, known_leader: bool, consistency_level: String,
    not_modified: bool, backend: u64, results_filtered_by_acls: bool
}
implements! { api::txn::QueryMeta => Auto + Data + Json + Default + Eq }

all_fields! { api::txn::ServiceOp =>
    verb: String, node: String, service: api::service::NodeService
}
implements! { api::txn::ServiceOp => Auto + Data + Json + Default }

all_fields! { api::txn::TxnAnswer =>
    results: Option<Vec<api::txn::TxnResult>>, errors: Option<Vec<api::txn::TxnError>>,
    meta: Option<api::txn::QueryMeta>
}
implements! { api::txn::TxnAnswer => Auto + Data + Json + Default }

all_fields! { api::txn::TxnError => op_index: u64, what: String }
implements! { api::txn::TxnError => Auto + Data + Json + Default + Eq }

all_fields! { api::txn::TxnOp =>
    kv: Option<api::txn::KvOp>, node: Option<api::txn::NodeOp>,
    service: Option<api::txn::ServiceOp>, check: Option<api::txn::CheckOp>
}
implements! { api::txn::TxnOp => Auto + Data + Json + Default }
