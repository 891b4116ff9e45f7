//! Notices changes of the configuration's files, for `auto_reload_config`.
//!
//! `ConfigFiles` lists the paths to watch, and a scan records their metadata as `FileStamps`.
//! `FileWatch` compares each scan with the one that it made when the configuration was read.
//!
//! The files are polled once a second. Notifications from the operating system would arrive sooner,
//! but they do not cover network file systems or the targets of symbolic links.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;
use tribune_base::file_stamp::FileStamp;
use tribune_base::task::spawn_blocking;
use tribune_config::{AgentArgs, RuntimeConfig};
use tribune_sorted::SortedMap;

/// The time between two scans of the configuration files.
///
/// Editors and tools often write files in several steps. So after a scan detects a change, the
/// reload normally waits until two consecutive scans give the same result.
const SCAN_INTERVAL: Duration = Duration::from_secs(1);

/// A change is reported after this many scans even if the files keep changing, because a program
/// may write one of them continuously.
const SCANS_MAX: u32 = 10;

/// Polls the configuration and certificate files, and compares them with their state at load time.
#[derive(Debug, Default)]
pub struct FileWatch {
    files: ConfigFiles,
    /// The state of the files when the configuration was read.
    at_load: FileStamps,
    /// The state of the files at the last scan.
    at_last_scan: FileStamps,
    /// How many consecutive scans have found the files different from when they were read.
    changed_scans: u32,
}

impl FileWatch {
    /// Starts watching the files of a configuration that has just been read, or is about to be.
    /// Every change from now on is noticed.
    pub async fn start(args: &AgentArgs, config: &RuntimeConfig) -> FileWatch {
        let files = ConfigFiles::new(args, config);
        let at_load = scan(&files).await;
        FileWatch {
            files,
            at_last_scan: at_load.clone(),
            at_load,
            changed_scans: 0,
        }
    }

    /// Returns the state of the files when the configuration was read.
    pub fn at_load(&self) -> &FileStamps {
        &self.at_load
    }

    /// Updates the list of watched files, for example to add a certificate file that the new
    /// configuration names. Call this after a successful reload.
    ///
    /// A newly added file triggers one more reload, because `FileWatch::start` has recorded no
    /// earlier state to compare it with. An edit of that file during the first reload is therefore
    /// not missed.
    pub fn follow(&mut self, args: &AgentArgs, config: &RuntimeConfig) {
        self.files = ConfigFiles::new(args, config);
    }

    /// Waits until a watched file differs from how it was when this `FileWatch` was created, and
    /// returns the file's path. Further calls report the same change again, so each reload must
    /// create a new `FileWatch` with `FileWatch::start`.
    pub async fn changed(&mut self) -> PathBuf {
        loop {
            sleep(SCAN_INTERVAL).await;
            let current = scan(&self.files).await;
            let has_settled = self.at_last_scan == current;
            self.at_last_scan = current;
            let Some(file) = self.at_load.difference(&self.at_last_scan) else {
                self.changed_scans = 0;
                continue;
            };
            self.changed_scans += 1;
            if has_settled || self.changed_scans >= SCANS_MAX {
                return file.to_owned();
            }
        }
    }
}

/// Scans the files on a blocking thread, so that a file system that hangs stalls only the watch.
async fn scan(files: &ConfigFiles) -> FileStamps {
    let files = files.clone();
    spawn_blocking(move || files.stamps())
        .await
        .unwrap_or_default()
}

/// Where the configuration of an agent comes from.
#[derive(Clone, Debug, Default)]
struct ConfigFiles {
    args: Arc<AgentArgs>,
    /// Files and directories that contain certificates and keys.
    certificates: Vec<PathBuf>,
}

/// The file system's metadata for each watched file. A difference means that a file was edited,
/// replaced, added or removed. Symbolic links are followed, so a change of the target counts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FileStamps {
    /// The value is `None` for a file that is missing.
    by_path: SortedMap<PathBuf, Option<FileStamp>>,
}

impl ConfigFiles {
    fn new(args: &AgentArgs, config: &RuntimeConfig) -> ConfigFiles {
        let mut certificates = Vec::new();
        for tls in [&config.https, &config.grpc.tls, &config.rpc_tls.files] {
            let files = [&tls.ca_file, &tls.ca_path, &tls.cert_file, &tls.key_file];
            certificates.extend(files.into_iter().flatten().cloned());
        }
        certificates.extend(balancer_files(config).into_iter().map(PathBuf::from));

        ConfigFiles {
            args: Arc::new(args.clone()),
            certificates,
        }
    }

    /// Returns the current metadata of all watched files, without reading their contents.
    fn stamps(&self) -> FileStamps {
        let mut stamps = FileStamps::default();
        for path in &self.args.config_paths {
            // Only the files that the agent reads count, because editors leave temporary files in
            // the same directory.
            stamps.add_all(Path::new(path), |file| self.args.reads(file));
        }
        for path in &self.certificates {
            stamps.add_all(path, |_| true);
        }
        stamps
    }
}

/// Returns the paths of the load balancers' certificate and key files that must be watched, because
/// a change in them takes effect only when the configuration is reloaded.
fn balancer_files(config: &RuntimeConfig) -> Vec<&String> {
    let mut files = Vec::new();
    for balancer in &config.load_balancers {
        files.push(&balancer.cert_file);
        files.push(&balancer.key_file);
        files.push(&balancer.instance_ca_file);
    }
    // A front door (a load balancer that takes its routes from settings and service tags)
    // notices by itself when the certificates that it serves change. Only its remaining files,
    // such as CA certificates, are watched here.
    for front_door in &config.front_doors {
        let settings = &front_door.settings;
        files.push(&front_door.balancer.instance_ca_file);
        if let Some(file) = &settings.tls.client_ca_file {
            files.push(file);
        }
        if let Some(tracing) = &settings.tracing
            && let Some(file) = &tracing.ca_file
        {
            files.push(file);
        }
        if let Some(acme) = &settings.tls.acme {
            if let Some(file) = &acme.ca_file {
                files.push(file);
            }
            if let Some(account) = &acme.external_account {
                files.push(&account.key_file);
            }
        }
    }
    files.retain(|file| !file.is_empty());
    files
}

impl FileStamps {
    /// Returns a file that is gone in `later`, unless any file was also added or edited.
    pub fn removal_without_edits(&self, later: &FileStamps) -> Option<&Path> {
        let is_unchanged = |(path, stamp)| self.by_path.get(path) == Some(stamp);
        let mut remaining = later.by_path.iter().filter(|(_, stamp)| stamp.is_some());
        if !remaining.all(is_unchanged) {
            return None;
        }
        let is_gone = |path| later.by_path.get(path).is_none_or(Option::is_none);
        let mut earlier = self.by_path.iter();
        let (path, _) = earlier.find(|(path, stamp)| stamp.is_some() && is_gone(*path))?;
        Some(path)
    }

    /// Adds `path` if it is a file. If it is a directory, adds the files that `is_watched` accepts.
    fn add_all(&mut self, path: &Path, is_watched: impl Fn(&Path) -> bool) {
        let Ok(entries) = fs::read_dir(path) else {
            self.add(path.to_owned());
            return;
        };
        for entry in entries.flatten() {
            let file = entry.path();
            if is_watched(&file) {
                self.add(file);
            }
        }
    }

    fn add(&mut self, path: PathBuf) {
        let stamp = FileStamp::of(&path);
        self.by_path.insert(path, stamp);
    }

    /// Returns the first file whose metadata differs between `self` and `other`.
    fn difference<'a>(&'a self, other: &'a FileStamps) -> Option<&'a Path> {
        let mut paths = self.by_path.keys().chain(other.by_path.keys());
        // A path that is not listed counts as a missing file.
        let stamp = |stamps: &FileStamps, path| stamps.by_path.get(path).copied().flatten();
        let path = paths.find(|path| stamp(self, *path) != stamp(other, *path));
        path.map(PathBuf::as_path)
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use tribune_config::{Machine, load, parse_agent_args};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_change_is_reported_once_it_is_complete() {
        let file = std::env::temp_dir().join(format!("tribune-watch-{}.json", std::process::id()));
        fs::write(&file, "{}").unwrap();
        let path = file.display().to_string();
        let args = AgentArgs {
            config_paths: vec![path],
            ..AgentArgs::default()
        };
        let config = tribune_fixtures::config("");
        let mut watch = FileWatch::start(&args, &config).await;
        let is_quiet = tokio::time::timeout(SCAN_INTERVAL * 5, watch.changed())
            .await
            .is_err();
        assert!(is_quiet, "nothing has changed");
        fs::write(&file, "{   ").unwrap();
        let half = tokio::time::timeout(SCAN_INTERVAL * 3 / 2, watch.changed()).await;
        assert!(half.is_err(), "more may follow");
        fs::write(&file, "{ }").unwrap();
        assert_eq!(watch.changed().await, file);
        let mut watch = FileWatch::start(&args, &config).await;
        fs::remove_file(&file).unwrap();
        assert_eq!(watch.changed().await, file);
    }

    #[tokio::test(start_paused = true)]
    async fn a_file_that_keeps_changing_delays_the_report_only_for_a_time() {
        let file = std::env::temp_dir().join(format!("tribune-busy-{}.json", std::process::id()));
        fs::write(&file, "").unwrap();
        let path = file.display().to_string();
        let args = AgentArgs {
            config_paths: vec![path],
            ..AgentArgs::default()
        };
        let mut watch = FileWatch::start(&args, &tribune_fixtures::config("")).await;
        let mut text = String::new();
        let scans = loop {
            text.push(' ');
            fs::write(&file, &text).unwrap();
            if let Ok(found) = tokio::time::timeout(SCAN_INTERVAL * 3 / 2, watch.changed()).await {
                assert_eq!(found, file);
                break text.len();
            }
            assert!(text.len() < 100, "it is never reported");
        };
        assert!(scans > 2, "more may follow");
        fs::remove_file(&file).unwrap();
    }

    #[test]
    fn the_files_that_a_front_door_reads_only_at_a_reload_are_watched() {
        let block = r#"load_balancer {
            listen_https = ":8443" service = "web" allow_on_server = true
            client_ca_file = "clients.pem" certificate_dir = "public"
            acme {
                accept_terms = true ca_file = "acme.pem" eab_key_id = "a" eab_key_file = "eab.key"
            }
            tracing { otlp_endpoint = "https://127.0.0.1:4318" ca_file = "traces.pem" }
        }"#;
        let args = parse_agent_args(&["-dev", "-hcl", block].map(str::to_owned)).unwrap();
        let files = ConfigFiles::new(&args, &load(&args, &Machine).unwrap().config);
        let expected = ["clients.pem", "traces.pem", "acme.pem", "eab.key"];
        assert_eq!(files.certificates, expected.map(PathBuf::from));
    }

    #[test]
    fn every_way_to_change_a_file_is_noticed_and_copies_of_editors_are_not() {
        let root = std::env::temp_dir().join(format!("tribune-stamps-{}", std::process::id()));
        let _ = fs::remove_dir_all(&root);
        let conf = root.join("conf");
        for folder in ["conf", "v1", "v2", "cas"] {
            fs::create_dir_all(root.join(folder)).unwrap();
        }
        for (file, text) in [
            ("conf/a.json", "{}"),
            ("v1/b.hcl", ""),
            ("v2/b.hcl", ""),
            ("one.json", "{}"),
            ("cert.pem", "1"),
            ("key.pem", "1"),
            ("balancer.pem", "1"),
            ("cas/one.pem", "1"),
        ] {
            fs::write(root.join(file), text).unwrap();
        }
        // As Kubernetes mounts a ConfigMap: files lead through a link that it replaces.
        symlink(root.join("v1"), conf.join("..data")).unwrap();
        symlink("..data/b.hcl", conf.join("b.hcl")).unwrap();
        let at = |name: &str| root.join(name).display().to_string();
        let cert = at("cert.pem");
        let key = at("key.pem");
        let tls = format!(
            "tls {{ https {{ cert_file = {cert:?} key_file = {key:?} ca_path = {:?} }} }} \
             load_balancer {{ service = \"web\" listen = \":8443\" allow_on_server = true \
             cert_file = {:?} key_file = {key:?} }}",
            at("cas"),
            at("balancer.pem"),
        );
        let args = [
            "-dev",
            "-config-dir",
            &at("conf"),
            "-config-file",
            &at("one.json"),
        ];
        let args = args.into_iter().chain(["-hcl", &tls]).map(str::to_owned);
        let args = parse_agent_args(&args.collect::<Vec<_>>()).unwrap();
        let config = load(&args, &Machine).unwrap().config;
        let files = ConfigFiles::new(&args, &config);
        let mut before = files.stamps();
        type Change<'a> = (&'a str, &'a dyn Fn());
        let write = |name: &str, text: &str| fs::write(root.join(name), text).unwrap();
        let changes: [Change<'_>; 11] = [
            ("conf/a.json", &|| write("conf/a.json", "{ }")),
            ("conf/a.json", &|| {
                write("conf/a.tmp", "{\t}");
                fs::rename(conf.join("a.tmp"), conf.join("a.json")).unwrap();
            }),
            ("conf/c.json", &|| write("conf/c.json", "{}")),
            ("conf/c.json", &|| {
                fs::remove_file(conf.join("c.json")).unwrap()
            }),
            ("conf/b.hcl", &|| {
                symlink(root.join("v2"), conf.join("..next")).unwrap();
                fs::rename(conf.join("..next"), conf.join("..data")).unwrap();
            }),
            ("one.json", &|| write("one.json", "{ }")),
            ("cert.pem", &|| write("cert.pem", "22")),
            ("balancer.pem", &|| write("balancer.pem", "22")),
            ("cas/two.pem", &|| write("cas/two.pem", "1")),
            ("", &|| {
                for copy in ["conf/.a.json.swp", "conf/a.json~", "conf/4913"] {
                    write(copy, "");
                }
            }),
            ("", &|| fs::create_dir(conf.join("folder.json")).unwrap()),
        ];
        for (expected, change) in changes {
            change();
            let after = files.stamps();
            let expected = (!expected.is_empty()).then(|| root.join(expected));
            assert_eq!(before.difference(&after), expected.as_deref());
            before = after;
        }
        fs::remove_dir_all(&root).unwrap();
    }

    #[test]
    fn a_removal_is_found_only_if_nothing_else_has_changed() {
        let dir = tempfile::tempdir().unwrap();
        let [removed, kept] = ["a.hcl", "b.hcl"].map(|name| dir.path().join(name));
        let stamps = || {
            let mut stamps = FileStamps::default();
            stamps.add_all(dir.path(), |_| true);
            stamps
        };
        fs::write(&removed, "").unwrap();
        fs::write(&kept, "").unwrap();
        let earlier = stamps();
        assert_eq!(earlier.removal_without_edits(&stamps()), None);

        fs::remove_file(&removed).unwrap();
        assert_eq!(earlier.removal_without_edits(&stamps()), Some(&*removed));
        fs::write(&kept, "a mistake").unwrap();
        assert_eq!(earlier.removal_without_edits(&stamps()), None);
    }
}
