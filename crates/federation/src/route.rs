//! Decides where a write goes. One that concerns copied rows goes to their owner, or fails.

use tribune_state::acl::{AclCommand, Details};
use tribune_state::copies::{RowId, refuse_copied_keys};
use tribune_state::{Caller, Command, Outcome, Refusal};

use crate::Site;

/// A write is sent to this many datacenters at most, each named by the one before.
pub const HOPS_MAX: usize = 3;

#[derive(Debug, PartialEq)]
pub enum Route {
    Here,
    Refuse(Outcome),
    Primary,
    /// It deletes a row that the primary never had. Other copies may have it too, so the primary
    /// hears of it if it can.
    PrimaryAndHere,
}

/// `is_own` is true for the rows that their source never had. The tokens that a server of a
/// secondary makes, for logins and new nodes, become local ones.
pub fn route(
    site: Site<'_>,
    command: &mut Command,
    caller: &Caller,
    is_own: &dyn Fn(&RowId) -> bool,
) -> Route {
    let refuse = |why: String| Route::Refuse(Outcome::Refused(Refusal::Invalid(why)));
    let Command::Acl(command) = command else {
        let refusal = site.settings.key_sources.iter().find_map(|(prefix, source)| {
            refuse_copied_keys(site.view.kv(), command, prefix, source, is_own)
        });
        return refusal.map_or(Route::Here, Route::Refuse);
    };
    match command {
        _ if site.is_primary() => Route::Here,
        // Operators expect the tokens from the primary. They never bootstrap, so the first
        // anonymous caller could.
        AclCommand::Bootstrap { .. } => refuse(format!(
            "cannot bootstrap while primary_datacenter is {:?}: bootstrap that datacenter, and set \
             acl.tokens.replication here",
            site.primary()
        )),
        AclCommand::Create(row) | AclCommand::BuiltIn(row) if *caller == Caller::Server => {
            if let Details::Token(token) = &mut row.details {
                token.is_local = true;
            }
            Route::Here
        }
        _ if site.has_own_tokens() || !site.settings.has_acl => Route::Here,
        AclCommand::Delete(kind, id) if is_own(&RowId::acl(*kind, id)) => Route::PrimaryAndHere,
        command if command.is_global(site.view.acl()) => Route::Primary,
        AclCommand::Create(row) if row.token().is_some() && site.lacks_tokens() => {
            refuse("Local tokens are disabled: set acl.enable_token_replication".to_owned())
        }
        _ => Route::Here,
    }
}
