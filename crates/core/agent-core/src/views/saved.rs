//! Saves and restores the views of services and nodes, so that they survive a restart. KV entries
//! and tokens may be secret, so no view of keys is saved, and a token is saved only as its hash.

use std::time::Duration;

use serde::Serialize;
use tribune_positional::DeserializePositional;
use tribune_state::feed::{FeedTopic, Position};

use super::view::{Stream, TopicView};
use super::{Confirmation, Content, SealedRows, Token, TokenId, Views};

#[derive(Debug, Default, Serialize, DeserializePositional)]
pub struct SavedViews {
    wall_ms: u64,
    tokens: Vec<SavedToken>,
    views: Vec<SavedView>,
}

#[derive(Debug, Serialize, DeserializePositional)]
struct SavedToken {
    id: TokenId,
    position: Option<Position>,
    expires_ms: Option<u64>,
    age: Duration,
    topics: Vec<FeedTopic>,
}

#[derive(Debug, Serialize, DeserializePositional)]
struct SavedView {
    topic: FeedTopic,
    content: Content,
    sealed: Option<SealedRows>,
    age: Duration,
}

impl SavedViews {
    pub fn is_empty(&self) -> bool {
        self.views.is_empty()
    }
}

/// Collects the cached query data and token permissions that the agent may save across a restart.
/// KV entries are left out.
///
/// Each item is saved with its age. An item that a server is still keeping up to date has no age of
/// its own, and is saved with `live_age`.
pub(super) fn save(all: &Views, now: Duration, wall_ms: u64, live_age: Duration) -> SavedViews {
    let mut tokens = Vec::new();
    for (id, token) in all.tokens.iter() {
        let topics: Vec<_> = token
            .topics
            .keys()
            .filter(|topic| may_save_access(all, token, topic))
            .cloned()
            .collect();
        if topics.is_empty() {
            continue;
        }
        tokens.push(SavedToken {
            id: *id,
            position: token.position,
            expires_ms: token.expires_ms,
            age: token.stream.age(now).unwrap_or(live_age),
            topics,
        });
    }

    let mut views = Vec::new();
    for ((topic, _), view) in all.views.iter() {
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

/// True if the agent may remember across a restart that `token` can read the cached data for
/// `topic`. That is never the case for KV entries, or for data that arrived when the token may
/// already have been revoked.
fn may_save_access(all: &Views, token: &Token, topic: &FeedTopic) -> bool {
    if topic.has_keys() {
        return false;
    }
    let Some(scope) = token.scope() else {
        return false;
    };
    let view = all.views.get(&(topic.clone(), scope));
    view.is_some_and(|view| token.is_confirmed_for(view))
}

pub(super) fn restore(saved: SavedViews, wall_ms: u64, age_max: Duration) -> Views {
    // If the clock was set back since the save, the age of the saved data and permissions is
    // unknown, so none of them are restored.
    let Some(since_ms) = wall_ms.checked_sub(saved.wall_ms) else {
        return Views::default();
    };
    let downtime = Duration::from_millis(since_ms);

    let mut all = Views::default();
    for SavedToken {
        id,
        position,
        expires_ms,
        age,
        topics,
    } in saved.tokens
    {
        let topics = topics
            .into_iter()
            .map(|topic| (topic, Duration::ZERO))
            .collect();
        all.tokens.insert(
            id,
            Token {
                caller: None,
                position,
                expires_ms,
                stream: restored_stream(age, downtime),
                topics,
            },
        );
    }

    for SavedView {
        topic,
        content,
        sealed,
        age,
    } in saved.views
    {
        let scope = content.position.scope.unwrap_or_default();
        let stream = restored_stream(age, downtime);
        let is_read = all.tokens.values().any(|token| token.reads(&topic, scope));
        if is_read && stream.confirmed.age <= age_max {
            all.last_version += 1;
            let view = TopicView {
                content: Some(content),
                sealed,
                stream,
                version: all.last_version,
                ..TopicView::default()
            };
            all.bytes += view.bytes();
            all.views.insert((topic, scope), view);
        }
    }
    all
}

/// Returns the update state for cached data that was loaded from disk. No server is sending updates
/// yet, and the data's age is its saved age plus the time that the agent was down.
fn restored_stream(saved_age: Duration, downtime: Duration) -> Stream {
    Stream {
        confirmed: Confirmation {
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
