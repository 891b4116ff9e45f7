//! Replaces a secret in a file that `setup` has written, and keeps the rest of the file's text.

use serde::de::DeserializeOwned;
use tribune_cli_base::Failure;
use tribune_config::hcl;

use super::setup::Folder;

/// What [`replace`] has found in a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Replacement {
    NoFile,
    /// The file is damaged, or the operator has moved the secret elsewhere.
    NoSecret,
    AlreadyNew,
    Replaced,
}

/// Writes `new_secret` in place of the old secret into the file `name`.
///
/// `find_secret` reads the old secret from the file's text. The saved settings may have a different
/// one, because somebody may have edited the file by hand.
pub(super) fn replace(
    folder: &Folder,
    name: &str,
    new_secret: &str,
    find_secret: fn(&str) -> Option<String>,
) -> Result<Replacement, Failure> {
    let Some(text) = folder.read(name)? else {
        return Ok(Replacement::NoFile);
    };
    // Some editors put a byte order mark at the start of a file.
    let found = find_secret(text.trim_start_matches('\u{feff}'));
    let Some(old_secret) = found.filter(|old_secret| !old_secret.is_empty()) else {
        return Ok(Replacement::NoSecret);
    };
    if old_secret == new_secret {
        return Ok(Replacement::AlreadyNew);
    }
    let new_text = text.replace(&format!("\"{old_secret}\""), &format!("\"{new_secret}\""));
    if new_text == text {
        return Ok(Replacement::NoSecret);
    }
    folder.write(name, &new_text)?;
    Ok(Replacement::Replaced)
}

/// Decodes the settings that `T` names from an agent's configuration.
pub(super) fn decode_config<T: DeserializeOwned>(text: &str) -> Option<T> {
    let settings = hcl::parse(text).ok()?.to_json();
    T::deserialize(&settings).ok()
}
