//! Finds the ids of a user and a group. The program is linked statically, so it reads the files of
//! the system itself. Users of a directory service need their numbers.
//!
//! Source: the manual pages passwd(5) and group(5).

use rustix::fs::{Gid, Uid};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Owner {
    pub user: Option<Uid>,
    pub group: Option<Gid>,
}

impl Owner {
    /// Of `user`, `user:group` or `:group`.
    pub(crate) fn find(text: &str) -> Result<Owner, UnknownOwner> {
        let (user, group) = text.split_once(':').unwrap_or((text, ""));
        let (user, group) = (id_in("/etc/passwd", user)?, id_in("/etc/group", group)?);
        Ok(Owner { user: user.map(Uid::from_raw), group: group.map(Gid::from_raw) })
    }
}

/// A user or a group that the system's file does not list.
#[derive(Debug, thiserror::Error)]
#[error("the owner {name:?} is not in {file}: use its numeric id")]
pub(crate) struct UnknownOwner {
    name: String,
    file: &'static str,
}

fn id_in(file: &'static str, name: &str) -> Result<Option<u32>, UnknownOwner> {
    if name.is_empty() {
        return Ok(None);
    }
    let listed = || {
        let text = std::fs::read_to_string(file).ok()?;
        let line = text.lines().find(|line| line.split(':').next() == Some(name))?;
        line.split(':').nth(2)?.parse().ok()
    };
    let id = name.parse().ok().or_else(listed).filter(|id| *id != u32::MAX);
    id.map(Some).ok_or_else(|| UnknownOwner { name: name.to_owned(), file })
}
