//! When the copies of a client agent stop counting. The simulator checks what they contain.

use std::sync::Arc;

use tribune_state::acl::{AclSettings, Resolver};
use tribune_state::catalog::{Catalog, CatalogBody, CatalogQuery};
use tribune_state::codec::encode_query;
use tribune_state::feed::{Seal, TopicRows};
use tribune_state::{Answer, Body, Index, LogIndex, Query, Store};

use super::*;
use crate::streamed_views::SealedRows;

const DAY_S: u64 = 24 * 3600;
const TOKEN_TTL_S: u64 = 30;

/// The agent has started at the time 0, on both clocks.
fn context(heard_s: u64, now_s: u64) -> CacheContext {
    CacheContext {
        now: Duration::from_secs(now_s),
        wall_ms: now_s * 1000,
        heard: Confirmation {
            at: Duration::from_secs(heard_s),
            age: Duration::ZERO,
        },
        shown_at: 0,
        is_connected: heard_s == now_s,
        knows_server: true,
    }
}

fn last_answer() -> RememberedAnswer {
    RememberedAnswer {
        rows: Bytes::new(),
        confirmed: Confirmation::default(),
        permissions: Permissions::All,
        version: None,
    }
}

/// The step that a stale read of web takes without a server, after the keepers have answered.
fn read_without_server(
    last: Option<RememberedAnswer>,
    list: Option<SealedRows>,
    context: &CacheContext,
) -> ReadStep {
    let query = Query::Catalog(CatalogQuery::service("web".into()));
    let caller = Caller::Anonymous;
    let key = encode_query(&query, &caller);
    let mut cache = ClientCache {
        age_max: Duration::MAX,
        ..ClientCache::default()
    };
    if let Some(last) = last {
        cache.answers.put(key.clone(), last);
    }
    let mode = ReadMode {
        accepts_copy: true,
        is_blocking: false,
        is_internal: false,
    };
    let mut read = ClientRead::new(&query, &caller, &key, mode);
    let keepers = Some(KeeperAccess {
        until_ms: u64::MAX,
        is_checked: false,
    });
    read.step(
        &mut cache,
        context,
        ReadInput::NoServer {
            is_pending: false,
            keepers,
        },
    );
    read.step(&mut cache, context, ReadInput::KeeperList(list))
}

#[test]
fn a_last_answer_counts_if_it_was_at_most_a_day_old_when_the_outage_began() {
    for (heard_s, counts) in [(DAY_S, true), (DAY_S + 1, false)] {
        let step = read_without_server(Some(last_answer()), None, &context(heard_s, 30 * DAY_S));
        assert_eq!(
            matches!(step, ReadStep::ResolvePermissions),
            counts,
            "{step:?}"
        );
    }
}

#[test]
fn a_list_of_a_keeper_counts_if_it_was_at_most_a_day_old_when_the_outage_began() {
    for (heard_s, counts) in [(DAY_S, true), (DAY_S + 1, false)] {
        let seal = Seal::of(&Store::default().view(), &"web".into(), 0).unwrap();
        let list = SealedRows {
            seal,
            signature: Bytes::new(),
            rows: TopicRows::default(),
        };
        let step = read_without_server(None, Some(list), &context(heard_s, 30 * DAY_S));
        assert_eq!(matches!(step, ReadStep::FromKeeper(..)), counts, "{step:?}");
    }
}

#[test]
fn permissions_stand_in_for_the_servers_only_for_a_day_after_their_time_to_live() {
    let caller = Caller::from("secret");
    for policy in [DownPolicy::ExtendCache, DownPolicy::AsyncCache] {
        let settings = AclSettings {
            is_enabled: true,
            ..AclSettings::default()
        };
        let resolver = Arc::new(Resolver::new(settings));
        let mut cache = PermissionCache::new(resolver, Duration::from_secs(TOKEN_TTL_S), policy);
        cache.confirm(Duration::ZERO, &caller, &Permissions::All);
        assert!(matches!(
            cache.resolve(&context(1, 1), &caller),
            PermissionStep::Use(_)
        ));
        let end_s = TOKEN_TTL_S + DAY_S;
        assert!(cache.last(&context(end_s, 30 * DAY_S), &caller).is_some());
        let too_late = context(end_s + 1, end_s + 1);
        assert!(cache.last(&too_late, &caller).is_none());
        let step = cache.resolve(&too_late, &caller);
        assert!(
            matches!(step, PermissionStep::AskServer { outdated: None, .. }),
            "{step:?}"
        );
    }
}

#[test]
fn a_dns_answer_is_followed_until_nobody_has_used_it_for_five_minutes() {
    let key = (Query::from(Catalog::Services), Caller::Anonymous);
    let mut cache = ClientCache::default();
    cache
        .answers
        .put(encode_query(&key.0, &key.1), last_answer());
    let mut memory = DnsMemory::default();
    memory.note_miss(&mut cache, Duration::ZERO, key.clone(), |_| ());
    for (now_s, expected) in [(300, Some(Index(7))), (301, None)] {
        let answer = Answer {
            index: Index(7),
            index_without_wait: Index(7),
            at: LogIndex(7),
            body: Body::Catalog(CatalogBody::Services(Default::default())),
            is_filtered: false,
        };
        let now = Duration::from_secs(now_s);
        assert_eq!(
            memory.update(&cache, now, &key, Some(answer), false, None),
            expected
        );
    }
}
