//! The views that outlast a restart: service and node views. Keys and tokens may be secrets,
//! so this has no key, and of each token only its hash.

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

/// `live_age` is the age of what a server keeps current.
pub(super) fn save(all: &Views, now: Duration, wall_ms: u64, live_age: Duration) -> SavedViews {
    let age = |stream: Stream| stream.age(now).unwrap_or(live_age);
    let tokens = all.tokens.iter().map(|(id, token)| {
        let view = |topic: &FeedTopic| all.views.get(&(topic.clone(), token.scope()?));
        let is_kept = |topic: &&FeedTopic| {
            !topic.has_keys() && view(topic).is_some_and(|view| token.is_confirmed_for(view))
        };
        let topics = token.topics.keys().filter(is_kept).cloned().collect();
        let Token {
            position,
            expires_ms,
            ..
        } = *token;
        SavedToken {
            id: *id,
            position,
            expires_ms,
            age: age(token.stream),
            topics,
        }
    });
    let views = all.views.iter().filter(|((topic, _), _)| !topic.has_keys());
    let views = views.filter_map(|((topic, _), view)| {
        let content = view.content.clone()?;
        let sealed = view.sealed.clone();
        Some(SavedView {
            topic: topic.clone(),
            content,
            sealed,
            age: age(view.stream),
        })
    });
    let tokens = tokens.filter(|token| !token.topics.is_empty()).collect();
    SavedViews {
        wall_ms,
        tokens,
        views: views.collect(),
    }
}

pub(super) fn restore(saved: SavedViews, wall_ms: u64, age_max: Duration) -> Views {
    // If the clock was set back, nobody knows how old the views and their tokens' permissions are.
    let Some(since_ms) = wall_ms.checked_sub(saved.wall_ms) else {
        return Views::default();
    };
    let since = Duration::from_millis(since_ms);
    let stream = |age: Duration| Stream {
        confirmed: Confirmation {
            at: Duration::ZERO,
            age: age.saturating_add(since),
        },
        ..Stream::default()
    };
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
                stream: stream(age),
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
        let stream = stream(age);
        let is_read = all.tokens.values().any(|token| token.reads(&topic, scope));
        if is_read && stream.confirmed.age <= age_max {
            all.last_version += 1;
            let content = Some(content);
            let version = all.last_version;
            let view = TopicView {
                content,
                sealed,
                stream,
                version,
                ..TopicView::default()
            };
            all.bytes += view.bytes();
            all.views.insert((topic, scope), view);
        }
    }
    all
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
