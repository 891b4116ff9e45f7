//! Rules about crates: their allowed imports, and the purity of the core. The compiler refuses an
//! import that a manifest does not have; this checks the manifests.

use super::Complaint;
use super::source::Source;

pub fn judge(files: &[Source]) -> Vec<Complaint> {
    let mut complaints = Vec::new();
    for file in files {
        let needs = |line: &str| {
            let is_missing = !file.text.contains(line);
            is_missing
                .then(|| Complaint::new(&file.path, 1, "it lacks what stands below", line.trim()))
        };
        let Some((folder, name)) = crate_of(&file.path) else { continue };
        if name == "Cargo.toml" {
            complaints.extend(untested_examples(file, folder, files));
            complaints.extend(needs("[lints]\nworkspace = true\n"));
            complaints.extend(dependencies(file, folder));
        } else if name == "src/lib.rs" {
            if is_core(&file.path) {
                complaints.extend(needs(FORBID_UNSAFE));
            }
            if READ_FOREIGN_BYTES.contains(&folder) || AGENT_PARTS.contains(&folder) {
                complaints.extend(needs(NO_INDEXING));
            }
        }
    }
    complaints
}

/// Whether a file belongs to a crate of the core.
pub fn is_core(path: &str) -> bool {
    crate_of(path).is_some_and(|(folder, _)| CORE.iter().any(|(core, _)| *core == folder))
}

fn crate_of(path: &str) -> Option<(&str, &str)> {
    path.strip_prefix("crates/")?.split_once('/')
}

/// Starting rustdoc takes seconds, so crates without examples turn their tests off.
fn untested_examples(manifest: &Source, folder: &str, files: &[Source]) -> Option<Complaint> {
    let is_own = |file: &&Source| crate_of(&file.path).is_some_and(|(own, _)| own == folder);
    let has_example =
        |file: &Source| file.text.contains("/// ```") || file.text.contains("//! ```");
    let is_off = manifest.text.contains("doctest = false");
    (is_off && files.iter().filter(is_own).any(has_example)).then(|| {
        Complaint::new(&manifest.path, 1, "no test runs its examples", "remove `doctest = false`")
    })
}

fn dependencies(manifest: &Source, folder: &str) -> Vec<Complaint> {
    let section = manifest.text.split("\n[").find_map(|part| part.strip_prefix("dependencies]\n"));
    let names = section.unwrap_or_default().lines();
    let names = names.filter_map(|line| line.split(['.', ' ', '=']).next());
    let mut complaints = Vec::new();
    for name in names.filter(|name| !name.is_empty() && !name.starts_with('#')) {
        let of = |table: &[(&str, &[&str])], name| {
            table.iter().any(|(from, to)| *from == folder && to.contains(&name))
        };
        let is_allowed = match name.strip_prefix("tribune-") {
            Some(ours) => {
                of(ARROWS, ours) || AGENT_PARTS.contains(&folder) && BELOW_AGENT.contains(&ours)
            }
            None => !is_core(&manifest.path) || of(CORE, name),
        };
        if !is_allowed {
            let instead = "move what needs it to where it is allowed, or write an ADR and allow it";
            let found = format!("`{folder}` may not import `{name}`");
            complaints.push(Complaint::new(&manifest.path, 1, found, instead));
        }
    }
    complaints
}

const FORBID_UNSAFE: &str = "#![forbid(unsafe_code)]";
/// clippy.toml lets tests index, since their input is known.
const NO_INDEXING: &str = "#![deny(clippy::indexing_slicing, clippy::string_slice)]";
/// Crates that read requests, packets, files, logs or answers. Exceptions are `storage`, which
/// reads with checked calls, but indexes the pages of its disk in memory; `tribune`, which reads
/// only arguments; and tools.
const READ_FOREIGN_BYTES: &[&str] = &[
    "api",
    "archive",
    "state",
    "mesh",
    "federation",
    "sidecar",
    "replica",
    "xds",
    "cloud",
    "kubernetes",
    "agent-core",
    "gossip",
    "runtime",
    "config",
    "checks",
    "sync",
    "agent",
    "balancer",
    "client",
    "watch",
];

/// The crates of the core, and the external crates that each may import.
const CORE: &[(&str, &[&str])] = &[
    (
        "api",
        &[
            "memchr",
            "serde",
            "serde_json",
            "base64",
            "jiff",
            "thiserror",
            "bytes",
            "indexmap",
            "strsim",
            "derive_more",
        ],
    ),
    (
        "state",
        &[
            "serde",
            "serde_json",
            "derive_more",
            "ecow",
            "equivalent",
            "imbl",
            "postcard",
            "thiserror",
            "uuid",
            "bytes",
            "sha2",
            "smallvec",
            "crc32c",
            "memchr",
            "regex",
            "regex-syntax",
        ],
    ),
    ("mesh", &["serde", "serde_json", "derive_more", "percent-encoding", "sha2", "thiserror"]),
    ("federation", &["serde", "thiserror"]),
    ("xds", &["bytes", "prost", "regex-syntax", "serde_json", "sha2", "thiserror"]),
    ("storage", &["rand_chacha", "crc32c", "thiserror", "bytes", "serde", "postcard"]),
    (
        "replica",
        &[
            "raft",
            "protobuf",
            "slog",
            "thiserror",
            "uuid",
            "bytes",
            "rand_chacha",
            "crc32c",
            "postcard",
            "serde",
        ],
    ),
    (
        "agent-core",
        &["serde", "serde_json", "thiserror", "uuid", "rand_chacha", "postcard", "bytes"],
    ),
    ("gossip", &["crc32fast", "derive_more", "ipnet", "rand_chacha", "ring", "thiserror", "weezl"]),
];

/// The crates that `agent` connects, and what each of them may import.
const AGENT_PARTS: &[&str] =
    &["access", "backup", "dns", "host", "http", "log", "login", "pool", "telemetry", "tls"];
const BELOW_AGENT: &[&str] = &["runtime", "config", "client", "agent-core", "state", "api"];

/// The other allowed imports between the workspace's crates.
const ARROWS: &[(&str, &[&str])] = &[
    ("replica", &["state", "storage", "gossip"]),
    ("state", &["api"]),
    ("mesh", &["state", "balancer", "api"]),
    ("federation", &["mesh", "state", "api"]),
    ("runtime", &["federation"]),
    ("bench", &["federation"]),
    ("sim", &["federation", "mesh"]),
    ("sidecar", &["mesh", "balancer", "runtime", "client", "state", "api"]),
    ("xds", &["mesh", "balancer", "api"]),
    ("archive", &["mesh", "state", "api"]),
    ("agent-core", &["state", "storage", "api"]),
    ("runtime", &["mesh", "replica", "agent-core", "gossip", "state", "storage", "client", "api"]),
    ("balancer", &["api"]),
    ("watch", &["program", "client", "api"]),
    ("sync", &["watch", "program", "client", "agent-core", "state", "api"]),
    ("config", &["sync", "watch", "client", "balancer", "agent-core", "state", "api"]),
    ("checks", &["program", "client", "agent-core", "state", "api"]),
    ("pool", &["host", "cloud"]),
    ("cloud", &["kubernetes", "config", "client", "api"]),
    ("kubernetes", &["client", "api"]),
    ("log", &["host"]),
    ("telemetry", &["host"]),
    ("dns", &["access", "host"]),
    ("login", &["access", "host"]),
    ("tls", &["access", "pool", "host", "balancer"]),
    ("backup", &["access", "login", "pool", "archive", "watch", "program"]),
    ("http", AGENT_PARTS),
    ("http", &["mesh", "balancer"]),
    ("agent", AGENT_PARTS),
    ("agent", BELOW_AGENT),
    ("agent", &["mesh", "xds", "sidecar", "checks", "sync", "watch", "balancer"]),
    ("fixtures", &["runtime", "config", "state"]),
    ("client", &["api", "balancer"]),
    (
        "tribune",
        &[
            "agent", "mesh", "sidecar", "http", "archive", "balancer", "config", "sync", "client",
            "api",
        ],
    ),
    ("tribune", &["watch", "xds", "kubernetes"]),
    ("bench", &["runtime", "state", "testkit"]),
    ("xtask", &["testkit"]),
    ("sim", &["api", "state", "storage", "gossip", "replica", "agent-core"]),
];
