//! Reads flags, files, folders and fragments, and merges their settings in their order.

use std::io;
use std::path::{Path, PathBuf};

use tribune_api::text::{self, NotText};
use tribune_client::io_text;
use tribune_ordering::Order as _;

use super::environment::Environment;
use super::error::Findings;
use super::flags::AgentArgs;
use super::settings::Settings;
use super::table::KeyType;
use super::value::SyntaxError;
use super::{hcl, json, schema};

/// The settings of all sources. They are not complete if the findings have an error of a source.
pub fn read(args: &AgentArgs, environment: &dyn Environment, findings: &mut Findings) -> Settings {
    let mut sources = Sources {
        environment,
        findings,
        settings: Settings::new(args.dev),
    };
    match args.config_format.as_deref().unwrap_or_default() {
        _ if !args.extra.is_empty() => {
            // An entry of cloud auto-join without its quotes may have secrets.
            let shown = |word: &String| match word.split_once('=') {
                Some((key, value)) if !key.starts_with('-') || value.contains('=') => {
                    format!("{key}=...")
                }
                _ => word.clone(),
            };
            let extra = args.extra.iter().map(shown).collect::<Vec<_>>().join(" ");
            sources
                .findings
                .source(format!("Unexpected extra arguments: [{extra}]"));
        }
        "" => sources.all(args, None),
        "hcl" => sources.all(args, Some(Format::Hcl)),
        "json" => sources.all(args, Some(Format::Json)),
        // The missing quote is the recorded text.
        _ => sources
            .findings
            .source("-config-format must be either 'hcl' or 'json"),
    }
    sources.settings
}

/// Whether the name of a file tells its format.
pub fn has_format(file: &Path) -> bool {
    Format::of_name(file, true).is_some()
}

/// Lets the relative paths of one file begin at its folder.
fn begin_paths_at(folder: &Path, settings: &mut Settings) {
    let of_tls = ["ca_file", "ca_path", "cert_file", "key_file"];
    let paths = settings.rows().filter(|(row, _)| {
        row.kind == KeyType::Path || of_tls.iter().any(|name| row.key.ends_with(name))
    });
    let paths = paths.filter_map(|(row, value)| {
        Some((
            row.key,
            folder.join(value.as_str().filter(|path| !path.is_empty())?),
        ))
    });
    for (key, path) in paths.collect::<Vec<_>>() {
        settings.replace(key, path.to_string_lossy().into());
    }
}

#[derive(Clone, Copy)]
enum Format {
    Hcl,
    Json,
}

impl Format {
    /// In a folder only lower case counts: there, Consul skips `A.JSON`.
    fn of_name(path: &Path, in_folder: bool) -> Option<Format> {
        let extension = path.extension()?.to_str()?;
        match if in_folder {
            extension.to_owned()
        } else {
            extension.to_lowercase()
        }
        .as_str()
        {
            "hcl" => Some(Format::Hcl),
            "json" => Some(Format::Json),
            _ => None,
        }
    }
}

struct Sources<'a> {
    environment: &'a dyn Environment,
    findings: &'a mut Findings,
    settings: Settings,
}

impl Sources<'_> {
    fn all(&mut self, args: &AgentArgs, forced: Option<Format>) {
        self.settings.merge(args.list_flags.clone());
        for path in &args.config_paths {
            self.path(Path::new(path), forced, false);
        }
        self.settings.merge(args.value_flags.clone());
        for (at, fragment) in args.hcl.iter().enumerate() {
            self.text(&format!("-hcl[{at}]"), fragment, Format::Hcl);
        }
    }

    /// The files of a folder in the order of their names, without folders within it.
    fn folder(&mut self, folder: &Path, forced: Option<Format>) {
        let mut names = match self.environment.list_dir(folder) {
            Ok(names) => names,
            Err(error) => return self.unopened(folder, &error),
        };
        names.order();
        for name in names {
            self.path(&folder.join(name), forced, true);
        }
    }

    /// A path of the command line, or in a folder of it.
    fn path(&mut self, path: &Path, forced: Option<Format>, in_folder: bool) {
        match self.environment.is_dir(path) {
            Ok(true) if in_folder => {}
            Ok(true) => self.folder(path, forced),
            Ok(false) if in_folder && self.is_apple_double(path) => {}
            Ok(false) => match forced.or(Format::of_name(path, in_folder)) {
                Some(format) => self.file(path, format),
                None if in_folder => self.findings.warn(format!(
                    "skipping file {}, extension must be .hcl or .json, or config format must \
                     be set",
                    path.display()
                )),
                None => self.findings.source(format!(
                    "file {} has unknown extension; must be .hcl or .json, or config format must \
                     be set",
                    path.display()
                )),
            },
            Err(error) => self.unopened(path, &error),
        }
    }

    /// macOS keeps the attributes of `a.json` in `._a.json` on exFAT, on shares and in archives.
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

    fn file(&mut self, path: &Path, format: Format) {
        // Opening a named pipe waits for its writer, perhaps forever.
        if self.environment.is_file(path).is_ok_and(|is_file| !is_file) {
            let path = path.display();
            return self
                .findings
                .source(format!("{path} is not a regular file: remove it"));
        }
        let bytes = match self.environment.read_file(path) {
            Ok(bytes) => bytes,
            Err(error) => return self.unopened(path, &error),
        };
        let name = path.to_string_lossy();
        match (text::read(&bytes), format) {
            (Ok(text), _) => self.text(&name, &text, format),
            // As in Go: other bytes can only be in strings, such as notes and descriptions.
            (Err(error @ NotText::Line(_)), Format::Json) => {
                self.findings.warn(format!("{name}: {error}"));
                self.text(&name, &String::from_utf8_lossy(&bytes), format);
            }
            (Err(error), _) => self
                .findings
                .source(format!("failed to parse {name}: {error}")),
        }
    }

    fn text(&mut self, name: &str, text: &str, format: Format) {
        let parsed = match format {
            // An empty file has no settings, in either language.
            Format::Json if !text.trim().is_empty() => json::parse(text),
            Format::Json | Format::Hcl => hcl::parse(text),
        };
        match parsed {
            Ok(root) => {
                let mut own = Settings::new(self.settings.is_dev());
                schema::read(name, &root, &mut own, self.findings);
                if own.get("paths_relative_to_file") {
                    begin_paths_at(Path::new(name).parent().unwrap_or(Path::new("")), &mut own);
                }
                self.yield_sample(Path::new(name), &mut own);
                self.settings.merge(own);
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

    /// The sample file of the packages is read after the file of `setup`, and would turn each
    /// machine into a single server. It keeps its data directory, unless the other one is in use.
    fn yield_sample(&mut self, file: &Path, own: &mut Settings) {
        let is_sample = file.ends_with("tribune.hcl")
            && own.get::<i64>("bootstrap_expect") == 1
            && own.get::<String>("bind_addr") == "127.0.0.1";
        let data = file.with_file_name("data");
        let follows_setup = self.settings.get("paths_relative_to_file")
            && self.settings.get::<Option<PathBuf>>("data_dir").as_ref() == Some(&data);
        if !is_sample || !follows_setup {
            return;
        }
        let mut ignored = vec!["server", "bootstrap_expect", "bind_addr"];
        ignored.extend(
            self.environment
                .is_dir(&data)
                .unwrap_or(false)
                .then_some("data_dir"),
        );
        ignored.iter().for_each(|key| own.unset(key));
        let file = file.display();
        let keys = ignored.join(", ");
        self.findings.warn(format!(
            "{file}: {keys} are ignored in favour of the files of `tribune setup`"
        ));
    }

    fn unopened(&mut self, path: &Path, error: &io::Error) {
        let path = path.display();
        let reason = io_text(error);
        self.findings.source(format!(
            "config: Open failed on {path}. open {path}: {reason}"
        ));
    }
}
