//! Random keys for the setting `encrypt`.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

/// For AES-256.
const KEY_BYTES: usize = 32;

/// In base64.
pub fn new_key() -> String {
    let mut key = [0; KEY_BYTES];
    tribune_os::entropy::fill(&mut key);
    STANDARD.encode(key)
}
