//! Access to the machine: files, directories, the host's name and addresses. `Environment` is a
//! trait so that tests can replace it; the rest of the crate is pure.

mod interfaces;

use std::ffi::{CString, OsString};
use std::io::Read;
use std::net::{IpAddr, ToSocketAddrs as _};
use std::path::Path;
use std::sync::LazyLock;
use std::sync::mpsc::channel;
use std::time::Duration;
use std::{fs, io};

pub(crate) use self::interfaces::to_bits;
pub use self::interfaces::{Interface, InterfaceAddress, InterfaceFlags};
use super::value::FILE_BYTES_MAX;

pub trait Environment {
    /// Reads a whole file.
    ///
    /// # Errors
    /// When the file cannot be read, or is larger than `FILE_BYTES_MAX`.
    fn read_file(&self, path: &Path) -> io::Result<Vec<u8>>;

    /// Whether the path can be read without blocking forever. That holds for a regular file, for
    /// `/dev/null`, and for an open descriptor of this process, such as a shell's `<(...)` creates.
    ///
    /// # Errors
    /// When there is nothing at the path.
    fn is_file(&self, path: &Path) -> io::Result<bool>;

    /// Whether the path is a directory; symbolic links are followed.
    ///
    /// # Errors
    /// When there is nothing at the path.
    fn is_dir(&self, path: &Path) -> io::Result<bool>;

    /// Returns the names in a directory, in any order.
    ///
    /// # Errors
    /// When the directory cannot be read.
    fn list_dir(&self, path: &Path) -> io::Result<Vec<OsString>>;

    /// Returns the name of the host.
    ///
    /// # Errors
    /// When the host has no name.
    fn hostname(&self) -> io::Result<String>;

    /// The addresses of the machine, in the order of its interfaces.
    fn addresses(&self) -> Vec<InterfaceAddress>;

    /// Looks up the addresses of a host name. The list is empty if the name cannot be resolved.
    fn resolve(&self, host: &str) -> Vec<IpAddr>;
}

/// The machine that the program runs on.
pub struct Machine;

impl Environment for Machine {
    fn read_file(&self, path: &Path) -> io::Result<Vec<u8>> {
        let limit = u64::try_from(FILE_BYTES_MAX).unwrap_or(u64::MAX);
        let mut bytes = Vec::new();
        // Read one byte more than the limit, to detect a file that exceeds it.
        fs::File::open(path)?
            .take(limit + 1)
            .read_to_end(&mut bytes)?;
        if bytes.len() > FILE_BYTES_MAX {
            return Err(io::Error::other(format!(
                "larger than {FILE_BYTES_MAX} bytes"
            )));
        }
        Ok(bytes)
    }

    fn is_file(&self, path: &Path) -> io::Result<bool> {
        let is_descriptor = tribune_os::files::is_descriptor_path(path);
        let leads_to_null =
            || fs::canonicalize(path).is_ok_and(|target| target == Path::new("/dev/null"));
        Ok(fs::metadata(path)?.is_file() || is_descriptor || leads_to_null())
    }

    fn is_dir(&self, path: &Path) -> io::Result<bool> {
        Ok(fs::metadata(path)?.is_dir())
    }

    fn list_dir(&self, path: &Path) -> io::Result<Vec<OsString>> {
        fs::read_dir(path)?
            .map(|entry| Ok(entry?.file_name()))
            .collect()
    }

    fn hostname(&self) -> io::Result<String> {
        // A laptop's name changes with the network, and a reload must not rename the node.
        static FIRST_NAME: LazyLock<CString> = LazyLock::new(tribune_os::machine::host_name);
        let name = FIRST_NAME.to_string_lossy().into_owned();
        if name.is_empty() {
            Err(io::Error::other("the host has no name"))
        } else {
            Ok(name)
        }
    }

    fn addresses(&self) -> Vec<InterfaceAddress> {
        interfaces::read()
    }

    fn resolve(&self, host: &str) -> Vec<IpAddr> {
        let host = host.to_owned();
        let (sender, receiver) = channel();
        // Resolve on another thread, because the system's resolver can block for ten seconds or
        // more when a DNS server does not answer.
        std::thread::spawn(move || {
            let unused_port = 0;
            let ips: Vec<IpAddr> = match (host.as_str(), unused_port).to_socket_addrs() {
                Ok(addresses) => addresses.map(|address| address.ip()).collect(),
                Err(_) => Vec::new(),
            };
            // Sending fails if the caller has already timed out, which is harmless.
            let _ = sender.send(ips);
        });
        receiver.recv_timeout(RESOLVE_TIME_MAX).unwrap_or_default()
    }
}

/// The longest time that resolving a host name may delay the agent's start.
const RESOLVE_TIME_MAX: Duration = Duration::from_millis(200);

#[cfg(test)]
pub mod testing {
    use std::collections::BTreeMap;

    pub use super::interfaces::testing::on;
    use super::*;

    /// A fake machine for tests, with files in memory. `Sandbox::new` gives it one network address,
    /// and a test can replace `addresses` if it needs others.
    pub struct Sandbox {
        pub files: BTreeMap<String, Vec<u8>>,
        pub addresses: Vec<InterfaceAddress>,
    }

    impl Sandbox {
        pub fn new(files: &[(&str, &str)]) -> Self {
            let owned_file =
                |(name, text): &(&str, &str)| ((*name).to_owned(), text.as_bytes().to_vec());
            Sandbox {
                files: files.iter().map(owned_file).collect(),
                addresses: vec![eth0("10.1.2.3")],
            }
        }
    }

    /// Returns the error that the operating system reports for a missing file.
    fn missing() -> io::Error {
        io::Error::from_raw_os_error(tribune_os::posix::Errno::NOENT.raw_os_error())
    }

    pub fn eth0(address: &str) -> InterfaceAddress {
        on("eth0", address)
    }

    impl Environment for Sandbox {
        fn read_file(&self, path: &Path) -> io::Result<Vec<u8>> {
            let text = self.files.get(&path.to_string_lossy().into_owned());
            text.cloned().ok_or(missing())
        }

        fn is_file(&self, path: &Path) -> io::Result<bool> {
            self.is_dir(path).map(|is_dir| !is_dir)
        }

        fn is_dir(&self, path: &Path) -> io::Result<bool> {
            if self
                .files
                .contains_key(&path.to_string_lossy().into_owned())
            {
                return Ok(false);
            }
            if self.list_dir(path)?.is_empty() {
                return Err(missing());
            }
            Ok(true)
        }

        fn list_dir(&self, path: &Path) -> io::Result<Vec<OsString>> {
            let prefix = format!("{}/", path.to_string_lossy());
            let names = self
                .files
                .keys()
                .rev()
                .filter_map(|name| name.strip_prefix(&prefix));
            let mut names: Vec<OsString> = names
                .map(|rest| rest.split('/').next().unwrap().into())
                .collect();
            names.dedup();
            Ok(names)
        }

        fn hostname(&self) -> io::Result<String> {
            Ok("Sandbox.local".to_owned())
        }

        fn addresses(&self) -> Vec<InterfaceAddress> {
            self.addresses.clone()
        }

        /// Resolves a name such as `10.1.2.3.example` to the address at its start.
        fn resolve(&self, host: &str) -> Vec<IpAddr> {
            host.strip_suffix(".example")
                .and_then(|ip| ip.parse().ok())
                .into_iter()
                .collect()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn this_machine_has_a_name() {
        assert!(!Machine.hostname().unwrap().is_empty());
    }

    #[test]
    #[cfg_attr(
        tribune_portable,
        ignore = "needs /dev/fd, which Linux hides with its processes"
    )]
    fn a_pipe_that_the_process_has_open_is_a_file() {
        let (reader, _writer) = io::pipe().unwrap();
        let open = format!("/dev/fd/{}", std::os::fd::AsRawFd::as_raw_fd(&reader));
        assert!(Machine.is_file(Path::new(&open)).unwrap());
    }

    #[test]
    fn a_named_pipe_is_not_a_file() {
        let folder = std::env::temp_dir().join(format!("tribune-pipes-{}", std::process::id()));
        fs::create_dir_all(&folder).unwrap();
        let [file, pipe, link, masked] =
            ["file", "pipe", "link", "masked"].map(|name| folder.join(name));
        fs::write(&file, "").unwrap();
        assert!(
            std::process::Command::new("mkfifo")
                .arg(&pipe)
                .status()
                .unwrap()
                .success()
        );
        std::os::unix::fs::symlink(&file, &link).unwrap();
        std::os::unix::fs::symlink("/dev/null", &masked).unwrap();
        for (path, expected) in [
            (file.as_path(), true),
            (&link, true),
            (&masked, true),
            (&pipe, false),
            (&folder, false),
            (Path::new("/dev/zero"), false),
        ] {
            assert_eq!(Machine.is_file(path).unwrap(), expected, "{path:?}");
        }
        let args = [
            format!("-config-dir={}", folder.display()),
            "-config-format=hcl".to_owned(),
        ];
        let errors = crate::load(&crate::parse_agent_args(&args).unwrap(), &Machine).unwrap_err();
        assert!(
            errors.to_string().contains("pipe is not a regular file"),
            "{errors}"
        );
        fs::remove_dir_all(&folder).unwrap();
    }
}
