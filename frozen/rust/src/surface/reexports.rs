//! The other paths of items that have several.

#![allow(unused_imports)]

use tribune_client as client;
use tribune_client::api;
use tribune_client::api::history::REASON_BYTES_MAX as _;
use tribune_client::api::metadata::{
    META_KEY_BYTES_MAX as _, META_PAIRS_MAX as _, META_VALUE_BYTES_MAX as _, complaint as _,
};
use tribune_client::api::push::{PUSH_BYTES_MAX as _, PUSH_KEYS_MAX as _};
use tribune_client::api::text::read as _;
use tribune_client::api::time::ZERO_TIME as _;

same_type! { api::text::NotText => api::decode::text::NotText }
same_type! { api::time::GoTime => api::duration::time::GoTime }
same_type! { api::history::DryRun => api::kv::history::DryRun }
same_type! { api::history::HistoryLimits => api::kv::history::HistoryLimits }
same_type! { api::history::KeyDiff => api::kv::history::KeyDiff }
same_type! { api::history::KeyVersion => api::kv::history::KeyVersion }
same_type! { api::push::NodeState => api::kv::push::NodeState }
same_type! { api::push::RolloutState => api::kv::push::RolloutState }
same_type! { api::push::Applied => api::kv::push::Applied }
same_type! { api::push::KeyEdit => api::kv::push::KeyEdit }
same_type! { api::push::KeysVersion => api::kv::push::KeysVersion }
same_type! { api::push::Listener => api::kv::push::Listener }
same_type! { api::push::NodeKeys => api::kv::push::NodeKeys }
same_type! { api::push::NodeProgress => api::kv::push::NodeProgress }
same_type! { api::push::Rollout => api::kv::push::Rollout }
same_type! { api::push::SyncStatus => api::kv::push::SyncStatus }
same_type! { api::push::Written => api::kv::push::Written }
same_type! { api::agent::AgentService => api::service::AgentService }
same_type! { api::catalog::NodeService => api::service::NodeService }
same_type! { api::catalog::ServiceAddress => api::service::ServiceAddress }
same_type! { api::agent::ServiceDefinition => api::service::ServiceDefinition }
same_type! { api::catalog::ServiceNode => api::service::ServiceNode }
same_type! { api::catalog::ServicePort => api::service::ServicePort }
same_type! { api::catalog::Weights => api::service::Weights }
same_type! { api::proxy::AccessLogs => api::service::proxy::AccessLogs }
same_type! { api::proxy::AgentExpose => api::service::proxy::AgentExpose }
same_type! { api::proxy::AgentExposePath => api::service::proxy::AgentExposePath }
same_type! { api::proxy::AgentProxy => api::service::proxy::AgentProxy }
same_type! { api::proxy::AgentUpstream => api::service::proxy::AgentUpstream }
same_type! { api::proxy::ConnectProxy => api::service::proxy::ConnectProxy }
same_type! { api::proxy::EnvoyExtension => api::service::proxy::EnvoyExtension }
same_type! { api::proxy::Expose => api::service::proxy::Expose }
same_type! { api::proxy::ExposePath => api::service::proxy::ExposePath }
same_type! { api::proxy::MeshGateway => api::service::proxy::MeshGateway }
same_type! { api::proxy::ServiceConnect => api::service::proxy::ServiceConnect }
same_type! { api::proxy::TransparentProxy => api::service::proxy::TransparentProxy }
same_type! { api::proxy::Upstream => api::service::proxy::Upstream }
same_type! { client::balanced::Failure => client::Failure }
same_type! { client::BalancedService => client::balanced::BalancedService }
same_type! { client::Lock => client::lock::Lock }
same_type! { client::LockGuard => client::lock::LockGuard }
same_type! { client::KeepAlive => client::session::KeepAlive }
