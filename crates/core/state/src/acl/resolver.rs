//! Turns a caller into its permissions. Every request needs this, so the results are kept.
//!
//! Invariant: a kept result is used only for a state with the same tokens, roles and policies.

use std::sync::{Arc, Mutex, PoisonError};

use super::rights::TokenRights;
use super::rows::digest;
use super::settings::AclSettings;
use super::{
    ANONYMOUS_ID, AclKind, AclTables, Authorizer, Caller, Denial, Rights, TokenRules, UsageCounts,
    templates,
};
use crate::cache::Cache;
use crate::level::{LEVEL_ACL, Level};
use crate::{Index, View};

/// The memory for the permissions of tokens, and again that for compiled rules.
const RIGHTS_BYTES_MAX: usize = 32 << 20;
/// The memory of an entry besides its rules.
const ENTRY_BYTES: usize = 512;

#[derive(Debug, Default)]
pub struct Resolver {
    pub settings: AclSettings,
    pub usage: Arc<UsageCounts>,
    tokens: Mutex<Cache<Caller, (Index, Rights), RIGHTS_BYTES_MAX>>,
    authorizers: Mutex<Cache<[u8; 32], Arc<Authorizer>, RIGHTS_BYTES_MAX>>,
}

impl Resolver {
    pub fn new(settings: AclSettings) -> Resolver {
        Resolver {
            settings,
            ..Resolver::default()
        }
    }

    /// The permissions of a caller in a state. `wall_ms` is called only for a token that expires.
    ///
    /// # Errors
    /// If its token is unknown.
    pub fn rights(
        &self,
        view: &View,
        caller: &Caller,
        wall_ms: impl FnOnce() -> u64,
    ) -> Result<Rights, Denial> {
        if !self.settings.is_enabled || *caller == Caller::Server {
            return Ok(Rights::All);
        }
        let tokens = || self.tokens.lock().unwrap_or_else(PoisonError::into_inner);
        let index = view.acl().index();
        let kept = tokens().find(caller, |(at, rights)| {
            (*at == index).then(|| rights.clone())
        });
        let rights = match kept {
            Some(rights) => rights,
            None => {
                let rights = self.compile(caller, self.rules(view.acl(), caller)?);
                tokens().insert(
                    caller.clone(),
                    (index, rights.clone()),
                    Self::bytes(&rights),
                );
                rights
            }
        };
        let has_expired = rights.expires_ms().is_some_and(|at_ms| at_ms <= wall_ms());
        if has_expired {
            Err(Denial::UnknownToken)
        } else {
            Ok(rights)
        }
    }

    fn unknown(&self, tables: &AclTables) -> Denial {
        let is_new =
            tables.indexes.bootstrap.0 == 0 && self.settings.initial_management.is_anonymous();
        if is_new {
            Denial::NotBootstrapped
        } else {
            Denial::UnknownToken
        }
    }

    /// True if permissions from an earlier state are the same in this one.
    pub fn still_hold(&self, view: &View, rights: &Rights, wall_ms: u64) -> bool {
        let now = |token: &TokenRights| self.rights(view, &token.caller, || wall_ms);
        rights
            .token()
            .is_none_or(|token| now(token).as_ref() == Ok(rights))
    }

    /// The permissions on this agent's own data, from the rules that a server has sent.
    pub fn with_own_default(&self, caller: &Caller, rules: Option<TokenRules>) -> Rights {
        let allows_by_default = !self.settings.denies_by_default;
        let rules = rules.unwrap_or(TokenRules::none(allows_by_default));
        self.compile(
            caller,
            TokenRules {
                allows_by_default,
                ..rules
            },
        )
    }

    /// The permissions that these rules give.
    pub fn compile(&self, caller: &Caller, rules: TokenRules) -> Rights {
        let digest = digest(&(&rules.policies, rules.allows_by_default));
        let all = || {
            self.authorizers
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
        };
        let kept = all().find(&digest, |kept| Some(kept.clone()));
        let authorizer = kept.unwrap_or_else(|| {
            let new = Arc::new(Authorizer::new(&rules.policies, rules.allows_by_default));
            all().insert(digest, new.clone(), ENTRY_BYTES + new.bytes());
            new
        });
        let caller = caller.clone();
        let usage = self.usage.clone();
        Rights::Of(Arc::new(TokenRights {
            caller,
            rules,
            digest,
            authorizer,
            usage,
        }))
    }

    /// The memory that permissions may keep in use.
    pub fn bytes(rights: &Rights) -> usize {
        let Some(token) = rights.token() else {
            return ENTRY_BYTES;
        };
        let rules = token
            .rules
            .policies
            .iter()
            .map(|it| size_of_val(it) + it.name.len() + size_of_val(&*it.rules));
        ENTRY_BYTES + token.caller.expose().len() + token.authorizer.bytes() + rules.sum::<usize>()
    }

    /// The caller for another server that supports `level`. One of an earlier version cannot read a
    /// token.
    pub fn for_peer(&self, level: Level, caller: &Caller) -> Caller {
        let is_closed = self.settings.is_enabled && self.settings.denies_by_default;
        if is_closed || level >= LEVEL_ACL {
            caller.clone()
        } else {
            Caller::Anonymous
        }
    }

    fn rules(&self, tables: &AclTables, caller: &Caller) -> Result<TokenRules, Denial> {
        let AclSettings {
            datacenter,
            denies_by_default,
            initial_management,
            ..
        } = &self.settings;
        let none = TokenRules::none(!denies_by_default);
        let row = match caller {
            Caller::Token(secret) => tables.token(secret),
            Caller::Anonymous | Caller::Server => tables.get(AclKind::Token, ANONYMOUS_ID),
        };
        match row {
            Some(row) => Ok(tables.rules_of(row, datacenter, !denies_by_default)),
            None if caller.is_anonymous() => Ok(none),
            None if tables.is_initialized() => Err(self.unknown(tables)),
            // The leader is about to write the first tokens, or has access control off.
            None if caller == initial_management => Ok(TokenRules {
                policies: vec![templates::management()],
                ..none
            }),
            None if *denies_by_default => Err(self.unknown(tables)),
            None => Ok(none),
        }
    }
}
