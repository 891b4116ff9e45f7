//! `nacos import`: stores the configurations of an export from Nacos as keys.
//!
//! The whole archive is read and checked before the first write, and the command can be repeated.

use std::io::Read as _;

use tribune_cli_base::console::runtime;
use tribune_cli_base::input::one_word;
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run, failed};
use tribune_client::Client;
use tribune_client::kv::Value;
use tribune_nacos::names::ConfigKey;

use crate::export::{self, ExportedConfig};

pub const COMMAND: Command = Command {
    name: "nacos import",
    synopsis: "Imports the configurations that Nacos has exported",
    arguments: "[options] FILE",
    help: "
Reads the zip archive that Nacos' console exports, and stores each
configuration in the key nacos/NAMESPACE/GROUP/DATAID. An archive does not say
which namespace it is from, so name that unless it is public. If a key exists
with other content, nothing is imported, unless you add -overwrite.

    $ {program} nacos import export.zip
    $ {program} nacos import -namespace-id=dev export-dev.zip
",
    flags: &[
        Flag::text(
            "namespace-id",
            "ID of the namespace, as the applications have it in their settings.",
        ),
        Flag::bool("overwrite", "Replace keys that have other content."),
    ],
    run: Run::Flags(run),
    ..Command::FOR_SERVERS
};

/// The largest archive that the command reads.
const ARCHIVE_BYTES_MAX: u64 = 1 << 30;
/// The most keys that an error names.
const NAMES_MAX: usize = 10;

/// A configuration that the cluster lacks, or has with other content.
struct Import {
    key: String,
    value: Value,
    /// The index of the key that it replaces, or 0 if there is none.
    replaced_index: u64,
}

fn run(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let Some(path) = one_word(&flags.words)? else {
        return Err(Failure::with_usage("Name the archive"));
    };
    let mut archive = Vec::new();
    std::fs::File::open(path)
        .and_then(|file| file.take(ARCHIVE_BYTES_MAX).read_to_end(&mut archive))
        .map_err(failed(format!("Cannot read {path}")))?;
    let configs = export::read(&archive).map_err(failed(format!("Cannot import {path}")))?;
    let total = configs.len();

    let client = console.client(flags)?;
    let namespace = flags.text_or("namespace-id", "");
    runtime()?.block_on(async {
        let imports = find_differences(&client, namespace, configs).await?;
        if !flags.bool("overwrite") {
            refuse_replacements(&imports)?;
        }
        let count = imports.len();
        for import in imports {
            write(console, &client, import).await?;
        }
        let unchanged = total - count;
        console.line(&format!(
            "Imported {count} of {total} configurations. {unchanged} were up to date."
        ));
        Ok(())
    })
}

async fn find_differences(
    client: &Client,
    namespace: &str,
    configs: Vec<ExportedConfig>,
) -> Result<Vec<Import>, Failure> {
    let mut imports = Vec::new();
    for config in configs {
        let name = format!("{}/{}", config.group, config.data_id);
        let refused = failed(format!("Cannot import {name}, so nothing was imported"));
        let key = ConfigKey::new(namespace, &config.group, &config.data_id)
            .map_err(|error| refused(error.to_string()))?;
        if str::from_utf8(&config.content).is_err() {
            return Err(refused("its content is not UTF-8".to_owned()));
        }
        let existing = client.kv().get(key.kv_name()).await;
        let existing = existing.map_err(|error| refused(error.to_string()))?;
        if existing
            .as_ref()
            .is_some_and(|pair| pair.value.0 == config.content)
        {
            continue;
        }
        let flags = tribune_nacos::flags_for(&key, &config.content_type);
        imports.push(Import {
            key: key.kv_name(),
            value: Value::from(config.content).flags(flags),
            replaced_index: existing.map_or(0, |pair| pair.modify_index),
        });
    }
    Ok(imports)
}

fn refuse_replacements(imports: &[Import]) -> Result<(), Failure> {
    let replacing = imports.iter().filter(|import| import.replaced_index != 0);
    let keys: Vec<&str> = replacing.map(|import| import.key.as_str()).collect();
    if keys.is_empty() {
        return Ok(());
    }
    let mut names = keys.get(..NAMES_MAX).unwrap_or(&keys).join(", ");
    if keys.len() > NAMES_MAX {
        names = format!("{names} and {} more", keys.len() - NAMES_MAX);
    }
    Err(Failure::text(format!(
        "Nothing was imported, because these keys have other content: {names}. Add -overwrite to \
         replace them"
    )))
}

async fn write(console: &mut Console, client: &Client, import: Import) -> Result<(), Failure> {
    let Import {
        key,
        value,
        replaced_index,
    } = import;
    let is_written = client.kv().cas(&key, value, replaced_index).await;
    if !is_written.map_err(failed(format!("Cannot write {key}")))? {
        return Err(Failure::text(format!(
            "{key} has changed during the import. Run the command again"
        )));
    }
    console.line(&format!("Imported: {key}"));
    Ok(())
}
