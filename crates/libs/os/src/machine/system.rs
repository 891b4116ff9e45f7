//! Describes the operating system: its kernel, its distribution, its uptime, and its virtual
//! machine. Facts that each platform reports in its own way come from the module `form`, which
//! selects the implementation for the platform.

use std::ffi::CStr;

use tribune_api::agent::host::HostSystem;

use super::form;
use super::readings::read;
use crate::clock::unix_time;

pub(super) fn system() -> HostSystem {
    let uname = rustix::system::uname();
    let text = |part: &CStr| part.to_string_lossy().into_owned();
    let release = Release::read();
    let uptime = form::uptime_s();
    let (virtualization_system, virtualization_role) = form::virtualization();
    HostSystem {
        hostname: text(uname.nodename()),
        uptime,
        boot_time: unix_time().as_secs().saturating_sub(uptime),
        procs: form::process_count(),
        os: OS_NAME.to_owned(),
        platform: release.id,
        platform_family: release.family,
        platform_version: release.version,
        kernel_version: text(uname.release()),
        kernel_arch: text(uname.machine()),
        virtualization_system,
        virtualization_role,
        host_id: form::hardware_id().unwrap_or_else(installation_id),
    }
}

/// Returns the id of this installation of the system, formatted as a UUID if it is one.
fn installation_id() -> String {
    let id = read("/etc/machine-id").trim().to_owned();
    match uuid::Uuid::try_parse(&id) {
        Ok(parsed) => parsed.to_string(),
        Err(_) => id,
    }
}

/// The distribution of the operating system.
#[derive(Debug, Default, PartialEq, Eq)]
struct Release {
    /// The name of the distribution, such as `ubuntu`.
    id: String,
    /// The distribution from which this one derives, such as `debian`, or else its own name.
    family: String,
    version: String,
}

impl Release {
    fn read() -> Release {
        // Only macOS reports a product version. Other systems describe themselves in a file.
        match form::product_version() {
            Some(version) => Release {
                id: OS_NAME.into(),
                family: OS_NAME.into(),
                version,
            },
            None => Release::parse(&read("/etc/os-release")),
        }
    }

    /// Parses an os-release(5) file. Its lines have the form `NAME=value`, with optional quotes.
    fn parse(text: &str) -> Release {
        let id = release_value(text, "ID");
        let related_ids = release_value(text, "ID_LIKE");
        let family = related_ids
            .split(' ')
            .next()
            .filter(|first| !first.is_empty())
            .unwrap_or(&id);
        Release {
            family: family.to_owned(),
            version: release_value(text, "VERSION_ID"),
            id,
        }
    }
}

/// Returns the value of a variable in an os-release(5) file, or an empty string if it is not set.
fn release_value(text: &str, name: &str) -> String {
    let value = text
        .lines()
        .find_map(|line| line.strip_prefix(name)?.strip_prefix('='));
    value
        .unwrap_or_default()
        .trim_matches(['"', '\''])
        .to_owned()
}

/// Go's name for the operating system, which is what clients of the API expect.
const OS_NAME: &str = if cfg!(target_os = "macos") {
    "darwin"
} else {
    std::env::consts::OS
};

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_distribution_is_named_by_its_id() {
        let release =
            Release::parse("NAME=\"Ubuntu\"\nID=ubuntu\nID_LIKE=debian\nVERSION_ID='24.04'\n");
        assert_eq!(
            release,
            Release {
                id: "ubuntu".into(),
                family: "debian".into(),
                version: "24.04".into()
            }
        );
        assert_eq!(Release::parse("ID=debian\n").family, "debian");
    }

    proptest! {
        #[test]
        fn any_text_is_read(text: String) {
            Release::parse(&text);
        }
    }
}
