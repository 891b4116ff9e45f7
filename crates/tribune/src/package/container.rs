//! The entry point of the container image. It turns the arguments and environment variables that
//! Consul's image accepts into a command line. The image has no shell, so this cannot be a script.
//!
//! Source: the description of the image hashicorp/consul on Docker Hub.

use std::io::Write as _;
use std::path::{Path, PathBuf};

use tribune_cli_base::Console;

/// The name under which the container image invokes the program.
pub(crate) const ENTRY_POINT: &str = "docker-entrypoint.sh";

#[derive(Debug, thiserror::Error)]
pub(crate) enum VariableError {
    #[error("the variable {0} is not valid UTF-8")]
    NotUtf8(String),
    #[error("cannot write CONSUL_LOCAL_CONFIG to a file: {0}")]
    LocalConfig(std::io::Error),
}

/// Translates the container's arguments and environment into the arguments for the program.
///
/// # Errors
/// If a variable is not UTF-8, or `CONSUL_LOCAL_CONFIG` cannot be written.
pub(crate) fn words(console: &Console, given: &[String]) -> Result<Vec<String>, VariableError> {
    let agent_arguments = match given.split_first() {
        Some((first, rest)) if first == "agent" => rest,
        Some((first, rest)) if first == "consul" || first == "tribune" => return Ok(rest.to_vec()),
        _ => return Ok(given.to_vec()),
    };
    for name in [
        "CONSUL_DATA_DIR",
        "CONSUL_CONFIG_DIR",
        "CONSUL_LOCAL_CONFIG",
    ] {
        if !console.is_variable_utf8(name) {
            return Err(VariableError::NotUtf8(console.variable_in_effect(name)));
        }
    }

    let variable = |name| console.variable(name).filter(|value| !value.is_empty());
    let data_dir = variable("CONSUL_DATA_DIR").unwrap_or("/consul/data".to_owned());
    let config_dir = variable("CONSUL_CONFIG_DIR").unwrap_or("/consul/config".to_owned());
    let mut words = vec!["agent".to_owned(), format!("-data-dir={data_dir}")];
    // The default directory is not added if an argument already refers to it. Reading it twice
    // would duplicate the entries of every list in the configuration.
    let has_config_dir = agent_arguments
        .iter()
        .any(|word| names_path(word, Path::new(&config_dir)));
    if !has_config_dir {
        words.push(format!("-config-dir={config_dir}"));
    }
    if let Some(json) = variable("CONSUL_LOCAL_CONFIG") {
        // The configuration directory is often read-only, so the file goes into the temporary
        // directory. If the root file system is read-only too, it goes into the data directory.
        let path = write_config(&std::env::temp_dir(), &json)
            .or_else(|_| write_config(data_dir.as_ref(), &json))
            .map_err(VariableError::LocalConfig)?;
        words.push(format!("-config-file={}", path.display()));
    }
    for (name, flag) in [
        ("CONSUL_BIND_INTERFACE", "bind"),
        ("CONSUL_CLIENT_INTERFACE", "client"),
    ] {
        if let Some(interface) = variable(name) {
            let template = ipv4_address_template(&interface);
            words.push(format!("-{flag}={{{{ {template} }}}}"));
        }
    }
    Ok([&words, agent_arguments].concat())
}

/// Returns true if an argument is `path` itself, or a flag of the form `-name=path`.
fn names_path(argument: &str, path: &Path) -> bool {
    let value = argument
        .rsplit_once('=')
        .map_or(argument, |(_, value)| value);
    Path::new(value) == path
}

/// Returns the content of an address template that yields the first IPv4 address of an interface.
fn ipv4_address_template(interface: &str) -> String {
    let name_regex = format!("^{}$", regex_lite::escape(interface));
    let first_ipv4 = r#"include "type" "IPv4" | limit 1 | attr "address""#;
    format!(r#"GetAllInterfaces | include "name" {name_regex:?} | {first_ipv4}"#)
}

/// Writes `json` atomically to a configuration file in `directory`, and returns the file's path.
fn write_config(directory: &Path, json: &str) -> std::io::Result<PathBuf> {
    let mut file = tempfile::NamedTempFile::new_in(directory)?;
    let path = directory.join("CONSUL_LOCAL_CONFIG.json");
    file.write_all(json.as_bytes())?;
    file.persist(&path)?;
    Ok(path)
}
