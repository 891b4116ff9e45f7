//! Saves and restores a client agent's cache of services and nodes, so that it survives a restart.
//! A view is the cached data of one topic, such as the instances of a service.
//!
//! KV entries and tokens may be secret, so no view of keys is saved, and a token is saved only as
//! its hash.
//!
//! Views are cached by topic and *scope*. The scope identifies the cluster and the ACL permissions
//! with which the data was read.

use std::time::Duration;

use serde::Serialize;
use tribune_positional::DeserializePositional;
use tribune_state::feed::{FeedTopic, Position};

use super::view::{Stream, TopicView};
use super::{Confirmation, Content, SealedRows, Token, TokenId, Views};

#[derive(Debug, Default, Serialize, DeserializePositional)]
pub struct SavedViews {
    /// The time of the save, in milliseconds since 1970.
    wall_ms: u64,
    tokens: Vec<SavedToken>,
    views: Vec<SavedView>,
}

#[derive(Debug, Serialize, DeserializePositional)]
struct SavedToken {
    id: TokenId,
    /// How far the agent had got in the servers' stream of updates about this ACL token. It also
    /// identifies the token's permissions at that point, which decide which cache entries the token
    /// may read after a restart.
    position: Option<Position>,
    expires_ms: Option<u64>,
    /// The age of the token's cached permissions when this record was written to disk.
    age: Duration,
    /// The topics that a server has allowed the token to read.
    topics: Vec<FeedTopic>,
}

#[derive(Debug, Serialize, DeserializePositional)]
struct SavedView {
    topic: FeedTopic,
    content: Content,
    /// If this cache entry is for a service, this is the newest list of its instances that a server
    /// has signed. The agent gives the list to other agents during a server outage, and the
    /// signature lets them verify it.
    sealed: Option<SealedRows>,
    /// How stale the data was at the time of the save.
    age: Duration,
}

impl SavedViews {
    pub fn is_empty(&self) -> bool {
        self.views.is_empty()
    }
}

/// Collects the cached query data and token permissions that the agent may save across a restart.
/// KV entries are left out, because they may contain secrets.
///
/// Each item is saved with its age. An item that a server is currently keeping up to date is only
/// known to be as fresh as that server's last message, so it gets `live_age`, the age of that
/// message.
pub(super) fn save(cache: &Views, now: Duration, wall_ms: u64, live_age: Duration) -> SavedViews {
    let mut tokens = Vec::new();
    for (id, token) in cache.tokens.iter() {
        let topics: Vec<_> = token
            .topics
            .keys()
            .filter(|topic| may_save_access(cache, token, topic))
            .cloned()
            .collect();
        if topics.is_empty() {
            continue;
        }
        tokens.push(SavedToken {
            id: *id,
            position: token.position,
            expires_ms: token.expires_ms,
            // `stream.age` says how outdated the token's cached permissions may be. It is `None`
            // while a server is sending updates for them. In that case, save `live_age`, the time
            // since that server's last message.
            age: token.stream.age(now).unwrap_or(live_age),
            topics,
        });
    }

    let mut views = Vec::new();
    for ((topic, _), view) in cache.views.iter() {
        if topic.has_keys() {
            continue;
        }
        let Some(content) = &view.content else {
            continue;
        };
        views.push(SavedView {
            topic: topic.clone(),
            content: content.clone(),
            sealed: view.sealed.clone(),
            age: view.stream.age(now).unwrap_or(live_age),
        });
    }
    SavedViews {
        wall_ms,
        tokens,
        views,
    }
}

/// When the agent saves its cache to disk, it also saves which ACL tokens may read each entry.
/// Returns true if `token` may be saved as a reader of the entry for `topic`.
///
/// This is false for KV entries, which may contain secrets and are never saved. It is also false if
/// the agent lost its subscription to the token's permissions, and the entry changed afterwards.
/// The token may have been revoked without the agent noticing, so it must not see the newer data.
fn may_save_access(cache: &Views, token: &Token, topic: &FeedTopic) -> bool {
    if topic.has_keys() {
        return false;
    }
    let Some(scope) = token.scope() else {
        return false;
    };
    let view = cache.views.get(&(topic.clone(), scope));
    view.is_some_and(|view| token.is_confirmed_for(view))
}

/// Rebuilds the agent's cache from what was saved to disk. Skips each entry that is older than
/// `age_max`, or that no ACL token may read.
pub(super) fn restore(saved: SavedViews, wall_ms: u64, age_max: Duration) -> Views {
    // If the clock was set back since the save, the age of the saved data and permissions is
    // unknown, so none of them are restored.
    let Some(downtime_ms) = wall_ms.checked_sub(saved.wall_ms) else {
        return Views::default();
    };
    let downtime = Duration::from_millis(downtime_ms);

    let mut cache = Views::default();
    for token in saved.tokens {
        let id = token.id;
        cache.tokens.insert(id, restored_token(token, downtime));
    }
    for view in saved.views {
        restore_view(&mut cache, view, downtime, age_max);
    }
    cache
}

fn restored_token(saved: SavedToken, downtime: Duration) -> Token {
    let last_used_at = Duration::ZERO;
    Token {
        // Only a hash of the ACL token was saved to disk. Its secret stays unknown until a client
        // sends it again.
        caller: None,
        position: saved.position,
        expires_ms: saved.expires_ms,
        stream: restored_stream(saved.age, downtime),
        topics: saved
            .topics
            .into_iter()
            .map(|topic| (topic, last_used_at))
            .collect(),
    }
}

/// Adds `saved` to `cache`. It is the cached data of one service or other topic, as loaded from
/// disk after a restart.
///
/// The data is skipped if it is older than `age_max`, or if none of the ACL tokens that were
/// restored before it may read it.
fn restore_view(cache: &mut Views, saved: SavedView, downtime: Duration, age_max: Duration) {
    // Data is cached by topic and scope. The scope is the cluster and the ACL permissions with
    // which the data was read. It is part of the saved stream position, because servers include it
    // in the positions that they send.
    let scope = saved.content.position.scope.unwrap_or_default();
    let stream = restored_stream(saved.age, downtime);
    let has_reader = cache
        .tokens
        .values()
        .any(|token| token.reads(&saved.topic, scope));
    if !has_reader || stream.confirmed.age > age_max {
        return;
    }
    cache.last_version += 1;
    let view = TopicView {
        content: Some(saved.content),
        sealed: saved.sealed,
        stream,
        version: cache.last_version,
        ..TopicView::default()
    };
    cache.bytes += view.bytes();
    cache.views.insert((saved.topic, scope), view);
}

/// Returns a disconnected `Stream` for cached data that was loaded from disk. The data's age starts
/// at `saved_age` plus the time that the agent was down.
fn restored_stream(saved_age: Duration, downtime: Duration) -> Stream {
    Stream {
        confirmed: Confirmation {
            // The saved data is being loaded while the agent starts. The agent's clock counts from
            // its start, so the current time is zero.
            at: Duration::ZERO,
            age: saved_age.saturating_add(downtime),
        },
        ..Stream::default()
    }
}

#[cfg(test)]
mod tests {
    use tribune_state::Caller;

    use super::*;

    #[test]
    fn saved_permissions_do_not_count_after_the_clock_was_set_back() {
        for (wall_ms, token_count) in [(1000, 1), (999, 0)] {
            let token = SavedToken {
                id: Caller::from("secret").digest(),
                position: None,
                expires_ms: None,
                age: Duration::ZERO,
                topics: Vec::new(),
            };
            let saved = SavedViews {
                wall_ms: 1000,
                tokens: vec![token],
                views: Vec::new(),
            };
            assert_eq!(
                restore(saved, wall_ms, Duration::MAX).tokens.len(),
                token_count
            );
        }
    }
}
