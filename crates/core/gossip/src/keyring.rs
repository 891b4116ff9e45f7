//! The keys that encrypt gossip. Members cannot all change a key at the same moment. So each one
//! encrypts with its primary key and decrypts with any of its keys, and a change has three steps:
//! install the new key everywhere, use it everywhere, remove the old one.
//!
//! Source: Consul 2.1 documentation, "Gossip encryption"; recordings of Consul 1.8.7 for the texts.

use crate::wire::envelope::GossipKey;

/// The maximum number of keys in a keyring. The list of keys must fit into the answer to a query.
pub const KEYS_MAX: usize = 12;

/// The position of the primary key in `Keyring::keys`.
const PRIMARY: usize = 0;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Keyring {
    /// The installed keys, with the primary key first. If there are none, nothing is encrypted.
    pub keys: Vec<GossipKey>,
    /// If false, this member also accepts unencrypted messages.
    pub verifies_incoming: bool,
    /// If false, this member sends its messages unencrypted.
    pub verifies_outgoing: bool,
}

/// An operation that an operator runs on the keyrings of all members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyAction {
    List,
    Install,
    Use,
    Remove,
}

/// Why a member does not carry out a [`KeyAction`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    #[error("Keyring is empty (encryption not enabled)")]
    Empty,
    #[error("No keyring to modify (encryption not enabled)")]
    NothingToModify,
    #[error("set encrypt_verify_incoming and encrypt_verify_outgoing to true first")]
    PartlyEncrypted,
    #[error("key size must be 16 or 32 bytes")]
    Size,
    #[error("Requested key is not in the keyring")]
    NotInstalled,
    #[error("Removing the primary key is not allowed")]
    IsPrimary,
    #[error("the keyring has {KEYS_MAX} keys: remove one first")]
    Full,
}

impl KeyError {
    const ALL: [KeyError; 7] = [
        KeyError::Empty,
        KeyError::NothingToModify,
        KeyError::PartlyEncrypted,
        KeyError::Size,
        KeyError::NotInstalled,
        KeyError::IsPrimary,
        KeyError::Full,
    ];

    /// Returns the `KeyError` whose text is `message`. Members send their errors to each other only
    /// as text. Returns `None` if no variant matches, as with a disk error.
    pub fn decode(message: &str) -> Option<KeyError> {
        KeyError::ALL
            .into_iter()
            .find(|error| error.to_string() == message)
    }
}

impl Keyring {
    /// Returns the key that encrypts this member's messages, or `None` if they are unencrypted.
    pub fn outgoing(&self) -> Option<&GossipKey> {
        if !self.verifies_outgoing {
            return None;
        }
        self.keys.first()
    }

    pub fn accepts_plain_text(&self) -> bool {
        self.keys.is_empty() || !self.verifies_incoming
    }

    /// Returns true if all messages in both directions are encrypted. Only then may a message
    /// contain a key.
    pub fn is_strict(&self) -> bool {
        !self.accepts_plain_text() && self.verifies_outgoing
    }

    /// Returns the keys that the keyring would contain after `action`, without changing it.
    ///
    /// # Errors
    /// Fails if the keyring is empty, or if the action is not possible with this key. Also fails if
    /// this node is configured to send or accept unencrypted messages, because keyring messages
    /// contain keys, and must not travel in plain text.
    pub fn keys_after(&self, action: KeyAction, key: &[u8]) -> Result<Vec<GossipKey>, KeyError> {
        if self.keys.is_empty() {
            return Err(match action {
                KeyAction::List => KeyError::Empty,
                _ => KeyError::NothingToModify,
            });
        }
        if !self.is_strict() {
            return Err(KeyError::PartlyEncrypted);
        }

        let mut keys = self.keys.clone();
        let position = keys.iter().position(|installed| installed.bytes() == key);
        match (action, position) {
            // Listing, installing a key again and removing an absent key all change nothing.
            (KeyAction::List, _) | (KeyAction::Install, Some(_)) | (KeyAction::Remove, None) => {}
            (KeyAction::Install, None) if keys.len() >= KEYS_MAX => return Err(KeyError::Full),
            (KeyAction::Install, None) => keys.push(GossipKey::new(key).ok_or(KeyError::Size)?),
            (KeyAction::Use, None) => return Err(KeyError::NotInstalled),
            (KeyAction::Use, Some(index)) => keys.swap(PRIMARY, index),
            (KeyAction::Remove, Some(PRIMARY)) => return Err(KeyError::IsPrimary),
            (KeyAction::Remove, Some(index)) => {
                keys.remove(index);
            }
        }
        Ok(keys)
    }
}

impl Default for Keyring {
    fn default() -> Keyring {
        Keyring::from(None)
    }
}

impl From<Option<GossipKey>> for Keyring {
    fn from(key: Option<GossipKey>) -> Keyring {
        Keyring {
            keys: key.into_iter().collect(),
            verifies_incoming: true,
            verifies_outgoing: true,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::KeyAction::{Install, List, Remove, Use};
    use super::*;

    /// Runs `keys_after` with a number for each key, which stands for 16 bytes of that value.
    fn after(keys: &[u8], action: KeyAction, key: u8) -> Result<Vec<u8>, KeyError> {
        let keys = keys
            .iter()
            .filter_map(|number| GossipKey::new(&[*number; 16]))
            .collect();
        let keys = Keyring {
            keys,
            ..Keyring::default()
        }
        .keys_after(action, &[key; 16])?;
        Ok(keys.iter().map(|key| key.bytes()[0]).collect())
    }

    #[test]
    fn a_key_is_installed_before_its_use_and_replaced_before_its_removal() {
        assert_eq!(after(&[1], Install, 2), Ok(vec![1, 2]));
        assert_eq!(after(&[1, 2], Install, 2), Ok(vec![1, 2]));
        assert_eq!(after(&[1, 2], Use, 2), Ok(vec![2, 1]));
        assert_eq!(after(&[2, 1], Remove, 1), Ok(vec![2]));
        assert_eq!(after(&[2], Remove, 1), Ok(vec![2]));
        assert_eq!(after(&[1], Use, 2), Err(KeyError::NotInstalled));
        assert_eq!(after(&[1, 2], Remove, 1), Err(KeyError::IsPrimary));
        assert_eq!(after(&[], List, 0), Err(KeyError::Empty));
        assert_eq!(after(&[], Install, 1), Err(KeyError::NothingToModify));
        assert_eq!(
            after(&Vec::from_iter(1..=12), Install, 13),
            Err(KeyError::Full)
        );
    }

    #[test]
    fn an_error_is_decoded_from_its_message() {
        for error in KeyError::ALL {
            assert_eq!(KeyError::decode(&error.to_string()), Some(error));
        }
        assert_eq!(KeyError::decode("no space left on device"), None);
    }
}
