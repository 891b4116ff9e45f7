//! One server's settings, and the facts that follow from them and from the replicated state: which
//! datacenter is the primary, and what this datacenter copies.
//!
//! A scope is a set of data that is copied as a unit: the ACL data (`Access`), the configuration
//! entries (`Entries`), or the keys under a prefix. A stream is the stored record of copying one
//! scope from another datacenter. A claim announces that a datacenter was promoted to primary, and
//! its `term` counts the promotions so far.

use std::collections::BTreeMap;
use std::time::Duration;

use tribune_ordering::CollectOrdered;
use tribune_state::acl::AclKind;
use tribune_state::replication::{
    Claim, CopyCommand, CopyScope, Ownership, OwnershipUpdate, StreamSettings,
};
use tribune_state::{Caller, Command, Key, View};

/// The configuration of a server. Names of datacenters are in lower case.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Settings {
    pub datacenter: String,
    /// The value of `primary_datacenter`. If an operator promotes another datacenter to primary,
    /// that overrides this setting.
    pub primary: String,
    pub has_acl: bool,
    pub has_mesh: bool,
    /// The value of `acl.enable_token_replication` in this server's configuration.
    ///
    /// Once ACL replication has been set up, all servers use the value that is stored in the Raft
    /// state, which can differ from this one. `ServerContext::lacks_tokens` says whether token
    /// replication is actually off.
    pub has_all_tokens: bool,
    pub replication_token: Caller,
    pub initial_management: Caller,
    /// Maps each key prefix in `kv_replication` to the datacenter from which it is replicated.
    /// Prefixes whose source is this datacenter are left out.
    pub key_sources: BTreeMap<Key, String>,
}

/// Everything that one server knows at one moment: its settings, its state, its role and the time.
#[derive(Clone, Copy, Debug)]
pub struct ServerContext<'a> {
    pub settings: &'a Settings,
    pub view: &'a View,
    pub raft_id: u64,
    pub is_leader: bool,
    /// The time since the server started.
    pub now: Duration,
    pub wall_ms: u64,
    /// A random number, which is drawn again for each `ServerContext`. Code that needs a unique id,
    /// such as for a batch of replicated changes, uses this number and so stays deterministic in
    /// tests.
    pub random: u64,
}

impl<'a> ServerContext<'a> {
    /// Returns the name of this server's datacenter.
    pub fn name(self) -> &'a str {
        &self.settings.datacenter
    }

    /// Returns the name of the primary datacenter. The name is read from the Raft state. If the
    /// Raft state does not name a primary yet, this server's `primary_datacenter` setting is used.
    pub fn primary(self) -> &'a str {
        self.view
            .copies()
            .ownership()
            .map_or(&self.settings.primary, |ownership| &ownership.primary)
    }

    pub fn is_primary(self) -> bool {
        self.primary() == self.name()
    }

    /// Returns the latest announcement known here that a datacenter was promoted to primary.
    pub fn claim(self) -> Option<&'a Claim> {
        self.view.copies().ownership()?.claim.as_ref()
    }

    pub fn was_primary(self) -> bool {
        self.view
            .copies()
            .ownership()
            .is_some_and(|ownership| ownership.was_primary)
    }

    /// Returns the ACL token with which this datacenter replicates from others, or the anonymous
    /// caller if there is none.
    ///
    /// A former primary usually has no replication token configured, because it never needed one.
    /// So a datacenter that is promoted to primary names a token in its announcement (`Claim`),
    /// which is used if none is configured.
    pub fn token(self) -> Caller {
        let fallback = self.token_from_claim().unwrap_or_default();
        self.settings.replication_token.or(&fallback)
    }

    fn token_from_claim(self) -> Option<Caller> {
        let accessor = self.claim()?.token.as_ref()?;
        let row = self.view.acl().get(AclKind::Token, accessor)?;
        Some(Caller::Token(row.token()?.secret.clone()))
    }

    /// Returns true if token replication is off. This datacenter then stores a global token only
    /// after a client has used that token here.
    ///
    /// Once ACL replication has been set up, the answer comes from the Raft state. Until then, it
    /// comes from this server's `acl.enable_token_replication` setting.
    pub fn lacks_tokens(self) -> bool {
        match self.view.copies().streams().get(&CopyScope::Access) {
            Some(stream) => stream.settings.lacks_tokens,
            None => !self.settings.has_all_tokens,
        }
    }

    /// Returns true if this datacenter may lack some of the primary's global ACL tokens.
    ///
    /// With token replication off, it stores only the tokens that clients have used here. After
    /// token replication is turned on, tokens are still missing until it has fetched all of them
    /// once.
    pub(crate) fn has_only_some_tokens(self) -> bool {
        let is_token_replication_off = self.lacks_tokens();
        if is_token_replication_off {
            return true;
        }
        // Token replication is on, but this datacenter may have skipped some tokens while it was
        // off. A former primary skips none: it had all global tokens, and has replicated all of
        // them since.
        !self.was_primary() && self.view.copies().has_skipped_tokens()
    }

    /// Returns a warning for the operator if `primary_datacenter` names this datacenter, but has no
    /// effect. That happens if the servers conclude that the value was written before another
    /// datacenter was promoted. They then keep the promoted datacenter as the primary.
    pub fn ignored_setting(self) -> Option<String> {
        let ownership = self.view.copies().ownership()?;
        let name = self.name();
        if ownership.configured != name {
            return None;
        }
        // Warn that `primary_datacenter` is being ignored only if the servers loaded its value
        // after the latest promotion. It is normal for a promotion to override a value that was
        // loaded earlier. There is also no need to warn if this datacenter is the primary, or is
        // becoming it.
        let promotions_when_loaded = ownership.configured_in;
        let promotions_now = self.claim()?.term;
        let is_loaded_after_promotion = promotions_when_loaded == promotions_now;
        let is_becoming_primary = ownership.is_taking_over;
        let has_effect = self.is_primary() || is_becoming_primary;
        let is_ignored = is_loaded_after_promotion && !has_effect;
        if !is_ignored {
            return None;
        }
        Some(format!(
            "primary_datacenter names {name}, but a later promotion has replaced it. To make \
             it the primary again, run `tribune operator promote {name}`"
        ))
    }

    /// Returns true if this secondary datacenter was never set up to replicate ACL tokens from the
    /// primary. It then manages its tokens on its own.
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

    /// Returns each set of data that this datacenter should replicate (ACLs, configuration entries
    /// or a key prefix), with the datacenter that it comes from. If the Raft state and this
    /// server's configuration name different sources, the Raft state wins.
    ///
    /// This does not check `has_own_tokens`, so a secondary's result can include ACL data that it
    /// does not actually replicate.
    pub fn sources(self) -> BTreeMap<CopyScope, String> {
        let mut sources = BTreeMap::new();
        if !self.is_primary() {
            for scope in self.owned_scopes() {
                sources.insert(scope, self.primary().to_owned());
            }
        }
        for (prefix, source) in &self.settings.key_sources {
            sources.insert(CopyScope::Keys(prefix.clone()), source.clone());
        }
        for (scope, stream) in self.view.copies().streams() {
            sources.insert(scope.clone(), stream.settings.source.clone());
        }
        sources
    }

    /// Returns the kinds of data that the primary owns and the secondaries replicate, whichever
    /// role this datacenter has: ACL data if ACLs are enabled, and configuration entries if the
    /// mesh is.
    pub fn owned_scopes(self) -> impl Iterator<Item = CopyScope> + use<> {
        let access = self.settings.has_acl.then_some(CopyScope::Access);
        let entries = self.settings.has_mesh.then_some(CopyScope::Entries);
        access.into_iter().chain(entries)
    }

    /// Returns the record in the Raft state that says which datacenter is the primary. It is the
    /// starting point for updates to that record. To simply find out which datacenter is the
    /// primary, call `primary` instead.
    ///
    /// If no record is stored yet, the result is a placeholder that names this datacenter. On a
    /// secondary, the placeholder differs from the `primary_datacenter` setting. That difference is
    /// what makes `OwnershipReconciler` store the first real record.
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

    /// Builds the payload of a Raft command that stores which datacenter is the primary
    /// (`ownership`), and which data this datacenter must replicate from other datacenters.
    ///
    /// The KV prefixes in `kv_replication` are always replicated. If `ownership` names another
    /// datacenter as the primary, configuration entries and ACLs are added, provided that the mesh
    /// and ACLs are enabled. ACLs are left out in a secondary that manages its own tokens.
    ///
    /// Pass `None` for `ownership` if the Raft state has no record of the primary yet.
    pub(crate) fn update(self, ownership: Option<Ownership>) -> OwnershipUpdate {
        let key_streams = self.settings.key_sources.iter().map(|(prefix, source)| {
            let stream = StreamSettings {
                source: source.clone(),
                lacks_tokens: false,
            };
            (CopyScope::Keys(prefix.clone()), stream)
        });
        let mut streams = key_streams.collect_map();
        if let Some(ownership) = &ownership
            && ownership.primary != self.name()
        {
            for scope in self.owned_scopes() {
                if let Some(stream) = self.stream_from_primary(&scope, ownership) {
                    streams.insert(scope, stream);
                }
            }
        }
        OwnershipUpdate {
            // The index of the last change to the replication setup. If the setup changes again
            // before this update is applied, the state machine ignores the update as outdated.
            checked_at: self.view.copies().reconciled_at(),
            ownership,
            streams,
        }
    }

    /// Returns the settings with which this secondary replicates the data in `scope` (ACLs or
    /// configuration entries): the name of the primary, and whether tokens are left out. Returns
    /// `None` for ACLs if this datacenter manages its own.
    fn stream_from_primary(
        self,
        scope: &CopyScope,
        new_ownership: &Ownership,
    ) -> Option<StreamSettings> {
        // A former primary replicates all global ACL tokens from the new primary, whatever its
        // settings say. That way a promotion needs no new settings in the former primary.
        //
        // Take `was_primary` from `new_ownership`, because this datacenter may be losing the
        // primary role right now, and the Raft state would not show that yet.
        let follows_acl_settings = *scope == CopyScope::Access && !new_ownership.was_primary;
        if follows_acl_settings && self.has_own_tokens() {
            return None;
        }
        Some(StreamSettings {
            source: new_ownership.primary.clone(),
            lacks_tokens: follows_acl_settings && !self.settings.has_all_tokens,
        })
    }

    /// Returns the command that records which datacenter is the primary, and updates what this
    /// datacenter replicates to match.
    pub fn reconcile(self, ownership: Ownership) -> Command {
        command(CopyCommand::SetOwnership(self.update(Some(ownership))))
    }
}

pub(crate) fn command(command: CopyCommand) -> Command {
    Command::Copies(Box::new(command))
}
