//! One server's settings, and what follows from them and the state: who the primary is, and what
//! this datacenter copies.

use std::collections::BTreeMap;
use std::time::Duration;

use tribune_ordering::CollectOrdered;
use tribune_state::acl::AclKind;
use tribune_state::copies::{
    Arrangement, Claim, CopyCommand, CopyScope, Ownership, StreamSettings,
};
use tribune_state::{Caller, Command, Key, View};

/// The configuration of a server. Names of datacenters are in lower case.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Settings {
    pub datacenter: String,
    /// `primary_datacenter`. A promotion overrides it.
    pub primary: String,
    pub has_acl: bool,
    pub has_mesh: bool,
    /// `acl.enable_token_replication`.
    pub has_all_tokens: bool,
    pub replication_token: Caller,
    pub initial_management: Caller,
    /// `kv_replication`, without the prefixes that this datacenter owns.
    pub key_sources: BTreeMap<Key, String>,
}

/// A server at one moment.
#[derive(Clone, Copy, Debug)]
pub struct Site<'a> {
    pub settings: &'a Settings,
    pub view: &'a View,
    pub raft_id: u64,
    pub is_leader: bool,
    /// The time since the server started.
    pub now: Duration,
    pub wall_ms: u64,
    /// A new random number for each step.
    pub random: u64,
}

impl<'a> Site<'a> {
    pub fn name(self) -> &'a str {
        &self.settings.datacenter
    }

    pub fn primary(self) -> &'a str {
        self.view
            .copies()
            .ownership()
            .map_or(&self.settings.primary, |it| &it.primary)
    }

    pub fn is_primary(self) -> bool {
        self.primary() == self.name()
    }

    pub fn claim(self) -> Option<&'a Claim> {
        self.view.copies().ownership()?.claim.as_ref()
    }

    pub fn was_primary(self) -> bool {
        self.view
            .copies()
            .ownership()
            .is_some_and(|it| it.was_primary)
    }

    /// The token that copies. A former primary has none configured, and uses the one that the
    /// promotion names.
    pub fn token(self) -> Caller {
        let named = || {
            let row = self
                .view
                .acl()
                .get(AclKind::Token, self.claim()?.token.as_ref()?)?;
            Some(Caller::Token(row.token()?.secret.clone()))
        };
        self.settings
            .replication_token
            .or(&named().unwrap_or_default())
    }

    /// True if it keeps only the tokens that were used here.
    pub fn lacks_tokens(self) -> bool {
        let stream = self.view.copies().streams().get(&CopyScope::Access);
        stream.map_or(!self.settings.has_all_tokens, |stream| {
            stream.settings.lacks_tokens
        })
    }

    /// The same, or it has not copied the others since its setting changed.
    pub(crate) fn has_only_some_tokens(self) -> bool {
        self.lacks_tokens() || !self.was_primary() && self.view.copies().has_skipped_tokens()
    }

    /// What to tell an operator whose `primary_datacenter` names this datacenter in vain. It counts
    /// as an edit from before the last promotion.
    pub fn ignored_setting(self) -> Option<String> {
        let ownership = self.view.copies().ownership()?;
        let name = self.name();
        let is_ignored = ownership.configured == name
            && ownership.configured_in == self.claim()?.term
            && !ownership.is_taking_over
            && !self.is_primary();
        is_ignored.then(|| {
            format!(
                "primary_datacenter names {name}, but a later promotion has replaced it. To make \
                 it the primary again, run `tribune operator promote {name}`"
            )
        })
    }

    /// True for a secondary that was never set up to copy tokens. It keeps and changes its own.
    pub fn has_own_tokens(self) -> bool {
        self.token().is_anonymous()
            && !self.view.has_acl_copies()
            && !self.was_primary()
            && !self
                .view
                .copies()
                .streams()
                .contains_key(&CopyScope::Access)
    }

    /// The source of each scope that this server follows.
    pub fn sources(self) -> BTreeMap<CopyScope, String> {
        let owned = self.owned_scopes().filter(|_| !self.is_primary());
        let owned = owned.map(|scope| (scope, self.primary().to_owned()));
        let keys = self.settings.key_sources.iter();
        let keys = keys.map(|(prefix, source)| (CopyScope::Keys(prefix.clone()), source.clone()));
        let streams = self.view.copies().streams().iter();
        let streams =
            streams.map(|(scope, stream)| (scope.clone(), stream.settings.source.clone()));
        owned.chain(keys).chain(streams).collect_map()
    }

    /// What the primary owns.
    pub fn owned_scopes(self) -> impl Iterator<Item = CopyScope> + use<> {
        let access = self.settings.has_acl.then_some(CopyScope::Access);
        access
            .into_iter()
            .chain(self.settings.has_mesh.then_some(CopyScope::Entries))
    }

    /// The ownership in the state, or that of a datacenter that has never followed another.
    pub fn ownership(self) -> Ownership {
        self.view
            .copies()
            .ownership()
            .cloned()
            .unwrap_or_else(|| Ownership {
                primary: self.name().to_owned(),
                configured: self.name().to_owned(),
                configured_in: 0,
                was_primary: false,
                claim: None,
                is_taking_over: false,
            })
    }

    /// This ownership, with the streams that it and the settings call for.
    pub(crate) fn arrangement(self, ownership: Option<Ownership>) -> Arrangement {
        let stream = |source: &String, lacks_tokens| StreamSettings {
            source: source.clone(),
            lacks_tokens,
        };
        let keys = self.settings.key_sources.iter();
        let keys = keys.map(|(prefix, it)| (CopyScope::Keys(prefix.clone()), stream(it, false)));
        let mut streams = keys.collect_map();
        if let Some(Ownership {
            primary,
            was_primary,
            ..
        }) = &ownership
            && primary != self.name()
        {
            // A former primary has all tokens, and must not drop them.
            let lacks_tokens = !self.settings.has_all_tokens && !was_primary;
            for scope in self.owned_scopes() {
                let is_access = scope == CopyScope::Access;
                if !is_access || *was_primary || !self.has_own_tokens() {
                    streams.insert(scope, stream(primary, is_access && lacks_tokens));
                }
            }
        }
        Arrangement {
            checked_at: self.view.copies().arranged_at(),
            ownership,
            streams,
        }
    }

    /// The command that stores this ownership and its streams.
    pub fn arrange(self, ownership: Ownership) -> Command {
        command(CopyCommand::Arrange(self.arrangement(Some(ownership))))
    }
}

pub(crate) fn command(command: CopyCommand) -> Command {
    Command::Copies(Box::new(command))
}
