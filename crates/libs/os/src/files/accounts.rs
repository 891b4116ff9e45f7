//! The ids of users and groups.
//!
//! The program for Linux is linked statically, so it cannot load the modules of a directory service
//! and reads the system's files itself. On a Mac those files list only the system's own accounts,
//! so the `portable` module asks the C library. `cfg(linux_forms)` selects the code for Linux.
//!
//! Source: the manual pages passwd(5), group(5), getpwnam_r(3) and getgrnam_r(3).

/// Says whether a name refers to a user or to a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Account {
    User,
    Group,
}

impl Account {
    /// Looks up the id of a user or group. A name that is a number is taken as the id itself.
    pub fn id(self, name: &str) -> Option<u32> {
        if let Ok(id) = name.parse() {
            return Some(id);
        }
        #[cfg(linux_forms)]
        return listed_id(&super::read_lossy(self.source()).ok()?, name);
        #[cfg(not(linux_forms))]
        portable::id(self, name)
    }

    /// Describes where names are looked up, for use in error messages.
    pub fn source(self) -> &'static str {
        match (self, cfg!(linux_forms)) {
            (Account::User, true) => "/etc/passwd",
            (Account::Group, true) => "/etc/group",
            (Account::User, false) => "the system's list of users",
            (Account::Group, false) => "the system's list of groups",
        }
    }
}

/// Finds the id for `name` in the contents of `/etc/passwd` or `/etc/group`. Each line starts with
/// a name, a password and an id, separated by colons.
#[cfg(any(linux_forms, test))]
fn listed_id(list: &str, name: &str) -> Option<u32> {
    list.lines().find_map(|line| {
        let mut fields = line.split(':');
        if fields.next() != Some(name) {
            return None;
        }
        fields.nth(1)?.parse().ok()
    })
}

#[cfg(any(not(linux_forms), test))]
mod portable {
    use std::ffi::{CString, c_char, c_int};
    use std::mem::MaybeUninit;

    use super::Account;

    /// The buffer size for one entry, which is enough for a group with tens of thousands of
    /// members.
    const ENTRY_BYTES_MAX: usize = 1 << 20;

    /// The signature of `getpwnam_r` and `getgrnam_r`. The arguments are the name, the entry to
    /// fill in, a buffer for the entry's strings, its length, and where to store a pointer to the
    /// result.
    type Lookup<Entry> = unsafe extern "C" fn(
        *const c_char,
        *mut Entry,
        *mut c_char,
        usize,
        *mut *mut Entry,
    ) -> c_int;

    pub fn id(account: Account, name: &str) -> Option<u32> {
        match account {
            Account::User => find::<libc::passwd>(libc::getpwnam_r, name, |user| user.pw_uid),
            Account::Group => find::<libc::group>(libc::getgrnam_r, name, |group| group.gr_gid),
        }
    }

    #[expect(unsafe_code, reason = "only the C library can ask a directory service")]
    fn find<Entry>(lookup: Lookup<Entry>, name: &str, id_of: fn(&Entry) -> u32) -> Option<u32> {
        let name = CString::new(name).ok()?;
        let mut strings: Vec<c_char> = vec![0; ENTRY_BYTES_MAX];
        let mut entry = MaybeUninit::uninit();
        let mut found = std::ptr::null_mut();
        // SAFETY: Each pointer is valid for its length. Afterwards `found` is null, or points to
        // `entry`, which is then filled in.
        unsafe {
            let strings_start = strings.as_mut_ptr();
            let strings_len = strings.len();
            lookup(
                name.as_ptr(),
                entry.as_mut_ptr(),
                strings_start,
                strings_len,
                &raw mut found,
            );
            found.as_ref().map(id_of)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_looked_up_in_the_systems_lists() {
        let list = "root:x:0:0:root:/root:/bin/sh\nweb:x:33:44::/:/bin/false\nbroken\n";
        for (name, expected) in [("web", Some(33)), ("root", Some(0)), ("broken", None)] {
            assert_eq!(listed_id(list, name), expected, "{name}");
        }
    }

    #[test]
    fn the_library_agrees_with_the_files() {
        for (account, file) in [
            (Account::User, "/etc/passwd"),
            (Account::Group, "/etc/group"),
        ] {
            let list = std::fs::read_to_string(file).unwrap();
            for name in ["root", "daemon", "no-such-name", "a\0b"] {
                assert_eq!(
                    portable::id(account, name),
                    listed_id(&list, name),
                    "{name}"
                );
                assert_eq!(account.id(name), listed_id(&list, name), "{name}");
            }
            assert_eq!(account.id("4711"), Some(4711));
        }
    }
}
