//! Reads flags, files, directories and `-hcl` fragments, and merges their settings in order.
//!
//! The order is: flags that take a list, files and directories, flags that take one value, and
//! `-hcl` fragments. Mistakes are not returned, but collected in `Findings`.

use std::io;
use std::path::{Path, PathBuf};

use tribune_api::text::{self, NotText};
use tribune_client::io_text;
use tribune_ordering::Order as _;

use super::environment::Environment;
use super::error::Findings;
use super::flags::AgentArgs;
use super::settings::Settings;
use super::value::SyntaxError;
use super::{hcl, json, type_check};
use crate::keys_and_defaults::KeyType;

/// Reads and merges all sources. The result is incomplete if `findings` reports an unreadable
/// source.
pub fn read(args: &AgentArgs, environment: &dyn Environment, findings: &mut Findings) -> Settings {
    let mut sources = Sources {
        environment,
        findings,
        settings: Settings::new(args.dev),
    };
    if !args.extra.is_empty() {
        let redacted: Vec<String> = args
            .extra
            .iter()
            .map(|word| redact_argument(word))
            .collect();
        let extra = redacted.join(" ");
        sources
            .findings
            .source(format!("Unexpected extra arguments: [{extra}]"));
        return sources.settings;
    }
    match args.config_format.as_deref().unwrap_or_default() {
        "" => sources.read_all(args, None),
        "hcl" => sources.read_all(args, Some(Format::Hcl)),
        "json" => sources.read_all(args, Some(Format::Json)),
        // The missing quote after `json` is deliberate: Consul prints the same message.
        _ => sources
            .findings
            .source("-config-format must be either 'hcl' or 'json"),
    }
    sources.settings
}

/// Hides the value of a stray `key=value` argument. It may be part of an unquoted cloud auto-join
/// entry, and so contain a secret.
fn redact_argument(word: &str) -> String {
    match word.split_once('=') {
        Some((key, value)) if !key.starts_with('-') || value.contains('=') => {
            format!("{key}=...")
        }
        _ => word.to_owned(),
    }
}

/// Whether the extension of a file identifies its format.
pub fn has_format(file: &Path) -> bool {
    Format::of_name(file, Origin::Directory).is_some()
}

/// Resolves the relative paths in one file's settings against the directory of that file.
fn resolve_relative_paths(directory: &Path, settings: &mut Settings) {
    let tls_path_keys = ["ca_file", "ca_path", "cert_file", "key_file"];
    let mut resolved = Vec::new();
    for (row, value) in settings.rows() {
        let is_path =
            row.kind == KeyType::Path || tls_path_keys.iter().any(|name| row.key.ends_with(name));
        if is_path
            && let Some(path) = value.as_str()
            && !path.is_empty()
        {
            resolved.push((row.key, directory.join(path)));
        }
    }
    for (key, path) in resolved {
        settings.replace(key, path.to_string_lossy().into());
    }
}

/// Recognises the sample configuration of Tribune's package by its name and two of its values.
fn is_packaged_sample(file: &Path, settings: &Settings) -> bool {
    file.ends_with("tribune.hcl")
        && settings.get::<i64>("bootstrap_expect") == 1
        && settings.get::<String>("bind_addr") == "127.0.0.1"
}

/// Where the path of a configuration file or directory was found.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Origin {
    CommandLine,
    /// The path was found by listing a directory that was given on the command line.
    Directory,
}

#[derive(Clone, Copy)]
enum Format {
    Hcl,
    Json,
}

impl Format {
    /// Determines the format from a file's extension. Inside a configuration directory the
    /// extension must be in lower case, because Consul skips `A.JSON` there.
    fn of_name(path: &Path, origin: Origin) -> Option<Format> {
        let extension = path.extension()?.to_str()?;
        let extension = match origin {
            Origin::Directory => extension.to_owned(),
            Origin::CommandLine => extension.to_lowercase(),
        };
        match extension.as_str() {
            "hcl" => Some(Format::Hcl),
            "json" => Some(Format::Json),
            _ => None,
        }
    }
}

/// The state of reading the configuration's sources, one after another.
struct Sources<'a> {
    environment: &'a dyn Environment,
    findings: &'a mut Findings,
    /// The merged settings of the sources that have been read so far.
    settings: Settings,
}

impl Sources<'_> {
    /// `forced_format` is the value of `-config-format`, which overrides the files' extensions.
    fn read_all(&mut self, args: &AgentArgs, forced_format: Option<Format>) {
        self.settings.merge(args.list_flags.clone());
        for path in &args.config_paths {
            self.read_path(Path::new(path), forced_format, Origin::CommandLine);
        }
        self.settings.merge(args.value_flags.clone());
        for (index, fragment) in args.hcl.iter().enumerate() {
            self.read_text(&format!("-hcl[{index}]"), fragment, Format::Hcl);
        }
    }

    /// Reads the files of a directory in the order of their names. Subdirectories are skipped.
    fn read_directory(&mut self, directory: &Path, forced_format: Option<Format>) {
        let mut names = match self.environment.list_dir(directory) {
            Ok(names) => names,
            Err(error) => return self.report_open_error(directory, &error),
        };
        names.order();
        for name in names {
            self.read_path(&directory.join(name), forced_format, Origin::Directory);
        }
    }

    /// Reads a file, or a directory that the command line names.
    fn read_path(&mut self, path: &Path, forced_format: Option<Format>, origin: Origin) {
        let in_directory = origin == Origin::Directory;
        let is_directory = match self.environment.is_dir(path) {
            Ok(is_directory) => is_directory,
            Err(error) => return self.report_open_error(path, &error),
        };
        if in_directory && (is_directory || self.is_apple_double(path)) {
            return;
        }
        if is_directory {
            return self.read_directory(path, forced_format);
        }
        match forced_format.or(Format::of_name(path, origin)) {
            Some(format) => self.read_file(path, format),
            None if in_directory => self.findings.warn(format!(
                "skipping file {}, extension must be .hcl or .json, or config format must \
                 be set",
                path.display()
            )),
            None => self.findings.source(format!(
                "file {} has unknown extension; must be .hcl or .json, or config format must \
                 be set",
                path.display()
            )),
        }
    }

    /// True if a file only holds the attributes of another one. macOS keeps the attributes of
    /// `a.json` in `._a.json` on exFAT, on shares and in archives.
    ///
    /// Source: `ADH_MAGIC` in XNU's `vfs_xattr.c`.
    fn is_apple_double(&self, path: &Path) -> bool {
        const MAGIC: [u8; 4] = [0x00, 0x05, 0x16, 0x07];
        path.file_name()
            .is_some_and(|name| name.as_encoded_bytes().starts_with(b"._"))
            && self.environment.is_file(path).unwrap_or(false)
            && self
                .environment
                .read_file(path)
                .is_ok_and(|bytes| bytes.starts_with(&MAGIC))
    }

    fn read_file(&mut self, path: &Path, format: Format) {
        // Opening a named pipe waits for its writer, perhaps forever.
        if self.environment.is_file(path).is_ok_and(|is_file| !is_file) {
            let path = path.display();
            return self
                .findings
                .source(format!("{path} is not a regular file: remove it"));
        }
        let bytes = match self.environment.read_file(path) {
            Ok(bytes) => bytes,
            Err(error) => return self.report_open_error(path, &error),
        };
        let name = path.to_string_lossy();
        match (text::read(&bytes), format) {
            (Ok(text), _) => self.read_text(&name, &text, format),
            // Like Go, tolerate invalid UTF-8 in a JSON file: warn, and replace the invalid bytes
            // with U+FFFD. This can only alter the text of a string, because that character is a
            // syntax error anywhere else.
            (Err(error @ NotText::Line(_)), Format::Json) => {
                self.findings.warn(format!("{name}: {error}"));
                self.read_text(&name, &String::from_utf8_lossy(&bytes), format);
            }
            (Err(error), _) => self
                .findings
                .source(format!("failed to parse {name}: {error}")),
        }
    }

    /// Parses the text of one configuration source, and merges its settings. `name` identifies the
    /// source in messages. It is a file's path, or for example `-hcl[0]` for the value of the first
    /// `-hcl` flag.
    fn read_text(&mut self, name: &str, text: &str, format: Format) {
        let parsed = match format {
            // An empty file has no settings. Empty text is not valid JSON, so it is parsed as HCL.
            Format::Json if !text.trim().is_empty() => json::parse(text),
            Format::Json | Format::Hcl => hcl::parse(text),
        };
        match parsed {
            Ok(root) => {
                let mut file_settings = Settings::new(self.settings.is_dev());
                type_check::read(name, &root, &mut file_settings, self.findings);
                if file_settings.get("paths_relative_to_file") {
                    let directory = Path::new(name).parent().unwrap_or(Path::new(""));
                    resolve_relative_paths(directory, &mut file_settings);
                }
                self.prefer_setup_over_sample(Path::new(name), &mut file_settings);
                self.settings.merge(file_settings);
            }
            Err(SyntaxError {
                position, message, ..
            }) => {
                let reason = match format {
                    Format::Json => format!("{message}, at {position}"),
                    Format::Hcl => format!("At {position}: {message}"),
                };
                self.findings
                    .source(format!("failed to parse {name}: {reason}"));
            }
        }
    }

    /// Makes the configuration that `tribune setup` wrote win over the sample `tribune.hcl` of
    /// Tribune's package. The sample is read later, and would turn each machine into a standalone
    /// server, so its conflicting settings are dropped.
    fn prefer_setup_over_sample(&mut self, file: &Path, file_settings: &mut Settings) {
        let is_sample = is_packaged_sample(file, file_settings);
        let setup_data_dir = file.with_file_name("data");
        // The sample file gives way only to the files of `tribune setup`, so check whether those
        // have been read. They can be recognised by two settings: they turn on
        // `paths_relative_to_file`, and set `data_dir` to the `data` directory next to them.
        let is_read_after_setup = self.settings.get("paths_relative_to_file")
            && self.settings.get::<Option<PathBuf>>("data_dir").as_ref() == Some(&setup_data_dir);
        if !is_sample || !is_read_after_setup {
            return;
        }

        let mut ignored = vec!["server", "bootstrap_expect", "bind_addr"];
        // If the data directory of `tribune setup` exists, the agent must keep using its data.
        if self.environment.is_dir(&setup_data_dir).unwrap_or(false) {
            ignored.push("data_dir");
        }
        for key in &ignored {
            file_settings.unset(key);
        }

        let file = file.display();
        let keys = ignored.join(", ");
        self.findings.warn(format!(
            "{file}: {keys} are ignored in favour of the files of `tribune setup`"
        ));
    }

    fn report_open_error(&mut self, path: &Path, error: &io::Error) {
        let path = path.display();
        let reason = io_text(error);
        self.findings.source(format!(
            "config: Open failed on {path}. open {path}: {reason}"
        ));
    }
}
