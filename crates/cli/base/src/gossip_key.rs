//! Generates gossip encryption keys, for the `encrypt` setting.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

/// The key length of AES-256.
const KEY_BYTES: usize = 32;

/// Returns a new random gossip key, encoded in base64.
pub fn new_key() -> String {
    let mut key = [0; KEY_BYTES];
    tribune_os::entropy::fill(&mut key);
    STANDARD.encode(key)
}
