//! The entry point of the container image, which has no shell for a script. It turns the arguments
//! and variables of Consul's image into a command line.
//!
//! Source: the description of the image hashicorp/consul on Docker Hub.

use std::io::Write as _;
use std::path::{Path, PathBuf};

use tribune_cli_base::Console;

/// The name by which the image calls the program.
pub(crate) const ENTRY_POINT: &str = "docker-entrypoint.sh";

#[derive(Debug, thiserror::Error)]
pub(crate) enum VariableError {
    #[error("the variable {0} is not valid UTF-8")]
    NotUtf8(&'static str),
    #[error("cannot write CONSUL_LOCAL_CONFIG to a file: {0}")]
    LocalConfig(std::io::Error),
}

/// The words that the program runs with.
///
/// # Errors
/// If a variable is not UTF-8, or `CONSUL_LOCAL_CONFIG` cannot be written.
pub(crate) fn words(console: &Console, given: &[String]) -> Result<Vec<String>, VariableError> {
    let rest = match given.split_first() {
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
            return Err(VariableError::NotUtf8(name));
        }
    }
    let variable = |name| console.variable(name).filter(|value| !value.is_empty());
    let data = variable("CONSUL_DATA_DIR").unwrap_or("/consul/data".to_owned());
    let config = variable("CONSUL_CONFIG_DIR").unwrap_or("/consul/config".to_owned());
    let mut words = vec!["agent".to_owned(), format!("-data-dir={data}")];
    // A folder that is read twice would have its lists twice.
    let is_config = |word: &String| word.rsplit('=').next().map(Path::new) == Some(config.as_ref());
    if !rest.iter().any(is_config) {
        words.push(format!("-config-dir={config}"));
    }
    if let Some(json) = variable("CONSUL_LOCAL_CONFIG") {
        // The folder of the configuration is often read-only, and the root may be too.
        let path = write_config(&std::env::temp_dir(), &json);
        let path = path.or_else(|_| write_config(data.as_ref(), &json));
        let path = path.map_err(VariableError::LocalConfig)?;
        words.push(format!("-config-file={}", path.display()));
    }
    for (name, flag) in [
        ("CONSUL_BIND_INTERFACE", "bind"),
        ("CONSUL_CLIENT_INTERFACE", "client"),
    ] {
        if let Some(interface) = variable(name) {
            let name = format!("^{}$", regex_lite::escape(&interface));
            let address = r#"include "type" "IPv4" | limit 1 | attr "address""#;
            let template = format!(r#"GetAllInterfaces | include "name" {name:?} | {address}"#);
            words.push(format!("-{flag}={{{{ {template} }}}}"));
        }
    }
    Ok([&words, rest].concat())
}

fn write_config(folder: &Path, json: &str) -> std::io::Result<PathBuf> {
    let mut file = tempfile::NamedTempFile::new_in(folder)?;
    let path = folder.join("CONSUL_LOCAL_CONFIG.json");
    file.write_all(json.as_bytes())?;
    file.persist(&path)?;
    Ok(path)
}
