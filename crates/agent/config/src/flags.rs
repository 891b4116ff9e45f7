//! Parses the flags of the `agent` command.
//!
//! Most flags set one configuration key, and are defined by that key's row in the module
//! `keys_and_defaults`. The rest are in `OTHER_FLAGS`: five select the sources of the
//! configuration, and `-accept-missing` applies to a single start.

use std::path::Path;

use serde_json::Value as Json;
use tribune_agent_core::REGISTRATIONS_FILE;
use tribune_api::flags::{FlagError, parse_bool, scan};
use tribune_ordering::Order as _;

use super::settings::Settings;
use super::sources::has_format;
use crate::keys_and_defaults;
use crate::keys_and_defaults::{Guard, KeyType, Row};

/// The parsed arguments after `agent`.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct AgentArgs {
    pub dev: bool,
    /// Configuration files and directories, in the order of the command line.
    pub config_paths: Vec<String>,
    pub config_format: Option<String>,
    /// Fragments of HCL, which override everything else.
    pub hcl: Vec<String>,
    /// The flags that hold lists. They are applied before all files, which can add to the lists.
    pub list_flags: Settings,
    /// The flags that hold a single value. They override the files.
    pub value_flags: Settings,
    /// The files in the data directory that `-accept-missing` allows to be absent for this start.
    pub accept_missing: Vec<String>,
    /// Arguments that are not flags. `load` refuses them.
    pub extra: Vec<String>,
}

impl AgentArgs {
    /// Whether the agent would read this file if it found it in a configuration directory.
    pub fn reads(&self, file: &Path) -> bool {
        self.config_format.is_some() || has_format(file)
    }
}

/// One flag of the `agent` command, as the help text shows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Flag {
    pub name: &'static str,
    pub is_bool: bool,
    pub doc: &'static str,
}

/// Returns every flag of the `agent` command, sorted by name.
pub fn flags() -> Vec<Flag> {
    let mut flags = Vec::new();
    for row in keys_and_defaults::rows() {
        if let Some(name) = row.flag {
            flags.push(Flag {
                name,
                is_bool: row.kind == KeyType::Bool,
                doc: row.flag_help,
            });
        }
    }
    flags.extend(OTHER_FLAGS);
    flags.order_by_key(|flag| flag.name);
    flags
}

/// Parses the arguments that follow `agent` on the command line.
///
/// # Errors
/// The first flag that is unknown or has a bad value, or a request for help.
pub fn parse_agent_args(args: &[String]) -> Result<AgentArgs, FlagError> {
    let mut parsed = AgentArgs::default();
    let extra = scan(args, is_bool_flag, |name, value| {
        apply_flag(&mut parsed, name, value)
    })?;
    parsed.extra = extra.to_vec();
    Ok(parsed)
}

/// Whether the flag is a boolean. Returns `None` for an unknown flag.
fn is_bool_flag(name: &str) -> Option<bool> {
    if let Some(flag) = OTHER_FLAGS.iter().find(|flag| flag.name == name) {
        return Some(flag.is_bool);
    }
    row_of(name).map(|row| row.kind == KeyType::Bool)
}

fn row_of(name: &str) -> Option<&'static Row> {
    keys_and_defaults::rows().find(|row| row.flag == Some(name))
}

fn apply_flag(parsed: &mut AgentArgs, name: &str, value: &str) -> Result<(), FlagError> {
    let flag = name.to_owned();
    let value = value.to_owned();
    match name {
        "dev" => match parse_bool(&value) {
            Some(dev) => parsed.dev = dev,
            None => return Err(FlagError::Bool { flag, value }),
        },
        "config-file" | "config-dir" => parsed.config_paths.push(value),
        "config-format" => parsed.config_format = Some(value),
        "hcl" => parsed.hcl.push(value),
        "accept-missing" if ACCEPTED_MISSING.contains(&name_of_file(&value)) => {
            parsed.accept_missing.push(name_of_file(&value).to_owned());
        }
        "accept-missing" => {
            let why = format!("it must be one of {}", ACCEPTED_MISSING.join(", "));
            return Err(FlagError::Value { flag, value, why });
        }
        _ => return apply_table_flag(parsed, flag, value),
    }
    Ok(())
}

/// Applies a flag that sets a configuration key.
fn apply_table_flag(parsed: &mut AgentArgs, flag: String, value: String) -> Result<(), FlagError> {
    let Some(row) = row_of(&flag) else {
        return Err(FlagError::Unknown(flag));
    };
    let key = row.key;
    let origin = format!("-{flag}");
    // Some flags restrict access to the agent or the cluster, through a secret or a list of allowed
    // networks. An empty value would let everybody in, so it is rejected below. This applies only
    // to security settings that the agent implements (`Guard::Obeyed`), and not to those that it
    // ignores or refuses.
    let restricts_access =
        row.guard == Guard::Obeyed && matches!(row.kind, KeyType::Secret | KeyType::Cidrs);
    // `Ok(None)` means that the value is empty.
    match keys_and_defaults::parse(row.kind, &value) {
        Ok(Some(list @ (Json::Array(_) | Json::Object(_)))) => {
            parsed.list_flags.set_from(key, list, origin)
        }
        Ok(Some(setting)) => parsed.value_flags.set_from(key, setting, origin),
        // An empty `-bind` often comes from an unset variable in a script. Ignoring it would listen
        // on every address, so keep the empty value, which validation then refuses.
        Ok(None) if key == "bind_addr" => parsed.value_flags.set_from(key, value.into(), origin),
        Ok(None) if restricts_access => {
            let why = "it is empty; to let everybody in, leave the flag out".to_owned();
            return Err(FlagError::Value { flag, value, why });
        }
        Ok(None) => {}
        Err(_) if row.kind == KeyType::Bool => return Err(FlagError::Bool { flag, value }),
        Err(error) => {
            let why = error.to_string();
            return Err(FlagError::Value { flag, value, why });
        }
    }
    Ok(())
}

/// The entries of the data directory that `-accept-missing` accepts as its value.
const ACCEPTED_MISSING: [&str; 3] = ["identity.json", "log", REGISTRATIONS_FILE];

/// Returns the last component of a path. `-accept-missing` expects the name of a file in the data
/// directory, but operators also paste the full path from the error about that missing file.
fn name_of_file(path: &str) -> &str {
    path.trim_end_matches('/')
        .rsplit('/')
        .next()
        .unwrap_or_default()
}

/// The flags that do not set a configuration key.
const OTHER_FLAGS: [Flag; 6] = [
    Flag {
        name: "dev",
        is_bool: true,
        doc: "run a single server that keeps all data in memory",
    },
    Flag {
        name: "config-file",
        is_bool: false,
        doc: "file to read; may be repeated",
    },
    Flag {
        name: "config-dir",
        is_bool: false,
        doc: "directory of files to read; may be repeated",
    },
    Flag {
        name: "config-format",
        is_bool: false,
        doc: "format of the files: hcl or json",
    },
    Flag {
        name: "hcl",
        is_bool: false,
        doc: "a fragment of configuration; may be repeated",
    },
    Flag {
        name: "accept-missing",
        is_bool: false,
        doc: "file in the data directory whose loss should not prevent this start, as named in the \
              startup error; may be repeated",
    },
];

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    fn parse(line: &str) -> Result<AgentArgs, FlagError> {
        let args: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
        parse_agent_args(&args)
    }

    #[test]
    fn flags_have_the_same_forms_as_in_go() {
        let args = parse(
            "-dev --server=false -http-port 1 -dns-port=2 -node-meta=a:b -node-meta c:d \
             -recursor 1.1.1.1 -config-file=a.hcl -config-dir d -hcl x=1",
        )
        .unwrap();
        assert!(args.dev);
        assert!(!args.value_flags.get::<bool>("server"));
        assert_eq!(args.value_flags.get::<i64>("ports.http"), 1);
        assert_eq!(args.value_flags.get::<i64>("ports.dns"), 2);
        assert_eq!(
            args.list_flags
                .get::<BTreeMap<String, String>>("node_meta")
                .len(),
            2
        );
        assert_eq!(args.list_flags.get::<Vec<String>>("recursors"), ["1.1.1.1"]);
        assert_eq!(args.config_paths, ["a.hcl", "d"]);
        assert_eq!(args.hcl, ["x=1"]);
        assert_eq!(args.extra, Vec::<String>::new());
    }

    #[test]
    fn flags_end_at_the_first_other_argument() {
        let args = parse("-dev extra -bootstrap-expect=3").unwrap();
        assert_eq!(args.extra, ["extra", "-bootstrap-expect=3"]);
        assert_eq!(parse("-dev -- -x").unwrap().extra, ["-x"]);
        assert_eq!(parse("-dev - -x").unwrap().extra, ["-", "-x"]);
    }

    #[test]
    fn errors_have_the_texts_of_go() {
        let cases = [
            ("-nosuch", "flag provided but not defined: -nosuch"),
            ("--nosuch=1", "flag provided but not defined: -nosuch"),
            ("-data-dir", "flag needs an argument: -data-dir"),
            (
                "-http-port=abc",
                "invalid value \"abc\" for flag -http-port: parse error",
            ),
            (
                "-http-port=",
                "invalid value \"\" for flag -http-port: parse error",
            ),
            (
                "-server=maybe",
                "invalid boolean value \"maybe\" for -server: parse error",
            ),
            ("---x", "bad flag syntax: ---x"),
            ("-=x", "bad flag syntax: -=x"),
            ("-h", "flag: help requested"),
            (
                "-encrypt=",
                "invalid value \"\" for flag -encrypt: it is empty; to let everybody in, leave the \
                 flag out",
            ),
            (
                "-accept-missing=logs",
                "invalid value \"logs\" for flag -accept-missing: it must be one of \
                 identity.json, log, registrations",
            ),
            (
                "-max-query-time=x",
                "invalid value \"x\" for flag -max-query-time: time: invalid duration \"x\"",
            ),
        ];
        for (line, complaint) in cases {
            assert_eq!(parse(line).unwrap_err().to_string(), complaint, "{line}");
        }
    }

    #[test]
    fn no_flag_is_missing() {
        assert_eq!(flags().len(), 72);
    }

    proptest! {
        #[test]
        fn no_arguments_make_it_panic(args in prop::collection::vec("[-=a-z:é]{0,12}", 0..6)) {
            let _ = parse_agent_args(&args);
        }
    }
}
