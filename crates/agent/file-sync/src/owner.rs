//! The user and group that own the files written by a `sync` block.

use tribune_os::files::Account;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Owner {
    pub user: Option<u32>,
    pub group: Option<u32>,
}

impl Owner {
    /// Resolves a setting of the form `user`, `user:group` or `:group` to numeric ids.
    pub(crate) fn find(text: &str) -> Result<Owner, UnknownOwner> {
        let (user, group) = text.split_once(':').unwrap_or((text, ""));
        Ok(Owner {
            user: id_of(Account::User, user)?,
            group: id_of(Account::Group, group)?,
        })
    }
}

/// A user or a group that the system does not list.
#[derive(Debug, thiserror::Error)]
#[error("the owner {name:?} is not in {list}: use its numeric id")]
pub(crate) struct UnknownOwner {
    name: String,
    list: &'static str,
}

fn id_of(account: Account, name: &str) -> Result<Option<u32>, UnknownOwner> {
    if name.is_empty() {
        return Ok(None);
    }
    let id = account.id(name).filter(|id| *id != u32::MAX);
    id.map(Some).ok_or_else(|| UnknownOwner {
        name: name.to_owned(),
        list: account.source(),
    })
}
