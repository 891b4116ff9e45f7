//! The password hashes that `htpasswd` writes: bcrypt, MD5 (`apr1`) and SHA-1.
//!
//! bcrypt and MD5 are slow on purpose, so each hash remembers the last password that it accepted.
//! Callers try `verify_quickly` first, and fall back on `verify`.
//!
//! Source: Apache HTTP Server 2.4 documentation, "Password Formats".

use std::sync::Mutex;

use base64::Engine as _;
use base64::alphabet::BCRYPT;
use base64::engine::GeneralPurpose;
use base64::engine::general_purpose::{NO_PAD, STANDARD};
use ring::digest::{Context, SHA1_FOR_LEGACY_USE_ONLY, SHA256, digest};

use crate::lock;

/// The 64 digits in which MD5-crypt writes its checksum.
const MD5_DIGITS: &[u8] = b"./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
const MD5_SALT_BYTES_MAX: usize = 8;
const MD5_CHECKSUM_DIGITS: usize = 22;
const SHA1_BYTES: usize = 20;
const BCRYPT_SALT_DIGITS: usize = 22;
/// The lowest cost that bcrypt defines.
const BCRYPT_COST_MIN: u32 = 4;
/// The bcrypt algorithm ignores everything after this many bytes of a password.
const BCRYPT_KEY_BYTES_MAX: usize = 72;
/// The highest bcrypt cost that is accepted. At this cost, hashing a password takes about a second,
/// during which other logins may have to wait. Each higher cost would double that time.
const BCRYPT_COST_MAX: u32 = 14;

pub(super) struct PasswordHash {
    /// The hash as it is written in the password file.
    text: String,
    scheme: Scheme,
    /// A SHA-256 hash of the last accepted password, so that the slow hash need not run again.
    last_accepted: Mutex<Vec<u8>>,
}

#[derive(Clone, Copy)]
enum Scheme {
    Bcrypt {
        cost: u32,
        salt: [u8; 16],
        checksum: [u8; 23],
    },
    /// MD5-crypt with its prefix, `$1$` or `$apr1$`, which is part of the hashed input.
    Md5 {
        prefix: &'static str,
    },
    Sha1,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HashError {
    #[error("is not bcrypt, apr1 or SHA-1; create one with `htpasswd -nB`")]
    Unknown,
    #[error("has a bcrypt cost above {BCRYPT_COST_MAX}")]
    TooSlow,
}

impl PasswordHash {
    pub fn parse(text: &str) -> Result<PasswordHash, HashError> {
        let fields: Vec<&str> = text.split('$').collect();
        let scheme = match *fields {
            ["", "2a" | "2b" | "2y", cost, digits] => {
                let cost = parse_bcrypt_cost(cost)?;
                parse_bcrypt(cost, digits).ok_or(HashError::Unknown)?
            }
            ["", "1", salt, checksum] if fits_md5(salt, checksum) => Scheme::Md5 { prefix: "$1$" },
            ["", "apr1", salt, checksum] if fits_md5(salt, checksum) => {
                Scheme::Md5 { prefix: "$apr1$" }
            }
            [whole] if is_sha1(whole) => Scheme::Sha1,
            _ => return Err(HashError::Unknown),
        };
        Ok(PasswordHash {
            text: text.to_owned(),
            scheme,
            last_accepted: Mutex::default(),
        })
    }

    /// Returns a copy of this hash for checking the passwords of unknown users, so that rejecting
    /// them takes as long as for a real user. The copy does not inherit the cache of the last
    /// accepted password.
    pub fn decoy(&self) -> PasswordHash {
        PasswordHash {
            text: self.text.clone(),
            scheme: self.scheme,
            last_accepted: Mutex::default(),
        }
    }

    /// Verifies a password if that is cheap. Returns `None` if the caller must use the slow
    /// [`PasswordHash::verify`] instead. With bcrypt or MD5, a wrong password always yields `None`,
    /// so that guessing stays costly.
    pub fn verify_quickly(&self, password: &[u8]) -> Option<bool> {
        if let Scheme::Sha1 = self.scheme {
            return Some(self.verify(password));
        }
        let cache_digest = self.cache_digest(password);
        if constant_time_eq(&lock(&self.last_accepted), &cache_digest) {
            Some(true)
        } else {
            None
        }
    }

    /// Verifies a password by computing its full hash, which may block for a second.
    pub fn verify(&self, password: &[u8]) -> bool {
        let matches_stored =
            |computed: String| constant_time_eq(computed.as_bytes(), self.text.as_bytes());
        let is_valid = match self.scheme {
            Scheme::Bcrypt {
                cost,
                salt,
                checksum,
            } => {
                // bcrypt's key is the password with a terminating NUL byte.
                let key: Vec<_> = password
                    .iter()
                    .copied()
                    .chain([0])
                    .take(BCRYPT_KEY_BYTES_MAX)
                    .collect();
                // A stored bcrypt hash omits the last byte of the result.
                let [computed @ .., _] = bcrypt::bcrypt(cost, salt, &key);
                constant_time_eq(&computed, &checksum)
            }
            Scheme::Md5 { prefix } => {
                // The text has the form `$scheme$salt$checksum`.
                let salt = self.text.split('$').nth(2).unwrap_or_default();
                matches_stored(md5_crypt(password, prefix, salt))
            }
            Scheme::Sha1 => {
                let encoded = STANDARD.encode(digest(&SHA1_FOR_LEGACY_USE_ONLY, password));
                return matches_stored(format!("{{SHA}}{encoded}"));
            }
        };
        if is_valid {
            *lock(&self.last_accepted) = self.cache_digest(password);
        }
        is_valid
    }

    /// Returns the fast SHA-256 digest under which an accepted `password` is cached in
    /// `last_accepted`.
    fn cache_digest(&self, password: &[u8]) -> Vec<u8> {
        let mut context = Context::new(&SHA256);
        context.update(self.text.as_bytes());
        context.update(password);
        context.finish().as_ref().to_vec()
    }
}

/// Returns true for `{SHA}` followed by a SHA-1 digest in Base64.
fn is_sha1(text: &str) -> bool {
    let Some(encoded) = text.strip_prefix("{SHA}") else {
        return false;
    };
    STANDARD
        .decode(encoded)
        .is_ok_and(|bytes| bytes.len() == SHA1_BYTES)
}

/// Returns true if `salt` and `checksum` have the lengths that MD5-crypt allows.
fn fits_md5(salt: &str, checksum: &str) -> bool {
    salt.len() <= MD5_SALT_BYTES_MAX && checksum.len() == MD5_CHECKSUM_DIGITS
}

fn parse_bcrypt_cost(text: &str) -> Result<u32, HashError> {
    let cost: u32 = text.parse().map_err(|_| HashError::Unknown)?;
    if cost < BCRYPT_COST_MIN {
        return Err(HashError::Unknown);
    }
    if cost > BCRYPT_COST_MAX {
        return Err(HashError::TooSlow);
    }
    Ok(cost)
}

/// Decodes the last field of a bcrypt hash. `digits` contains the salt and then the checksum, in
/// bcrypt's variant of Base64.
fn parse_bcrypt(cost: u32, digits: &str) -> Option<Scheme> {
    let base64 = GeneralPurpose::new(&BCRYPT, NO_PAD.with_decode_allow_trailing_bits(true));
    let (salt, checksum) = digits.split_at_checked(BCRYPT_SALT_DIGITS)?;
    let salt = base64.decode(salt).ok()?.try_into().ok()?;
    Some(Scheme::Bcrypt {
        cost,
        salt,
        checksum: base64.decode(checksum).ok()?.try_into().ok()?,
    })
}

/// Compares two byte strings in constant time, so that the timing does not show where they differ.
fn constant_time_eq(one: &[u8], other: &[u8]) -> bool {
    let difference = one
        .iter()
        .zip(other)
        .fold(0, |bits, (left, right)| bits | (left ^ right));
    one.len() == other.len() && std::hint::black_box(difference) == 0
}

/// Computes an MD5-crypt hash in the form that `htpasswd` writes, including its prefix and salt.
fn md5_crypt(password: &[u8], prefix: &str, salt: &str) -> String {
    let checksum = md5_checksum(password, prefix, salt.as_bytes());
    let mut text = format!("{prefix}{salt}$");
    append_md5_checksum(&mut text, &checksum);
    text
}

/// Computes the checksum of MD5-crypt. The algorithm prescribes each of these steps.
fn md5_checksum(password: &[u8], prefix: &str, salt: &[u8]) -> [u8; 16] {
    let mixed = md5::compute([password, salt, password].concat()).0;
    let mut start = [password, prefix.as_bytes(), salt].concat();
    start.extend(mixed.iter().cycle().take(password.len()));
    // Append one byte for each bit of the password's length, starting with the lowest bit.
    let first_byte = password.first().copied().unwrap_or(0);
    let mut length_bits = password.len();
    while length_bits != 0 {
        start.push(if length_bits & 1 == 0 { first_byte } else { 0 });
        length_bits >>= 1;
    }

    let mut sum = md5::compute(start).0;
    for round in 0..1000_u32 {
        let (first, last) = if round.is_multiple_of(2) {
            (&sum[..], password)
        } else {
            (password, &sum[..])
        };
        let salt_part = if round.is_multiple_of(3) { &[] } else { salt };
        let password_part = if round.is_multiple_of(7) {
            &[]
        } else {
            password
        };
        sum = md5::compute([first, salt_part, password_part, last].concat()).0;
    }
    sum
}

/// Appends an MD5-crypt checksum to `text`, in that algorithm's variant of Base64.
fn append_md5_checksum(text: &mut String, checksum: &[u8; 16]) {
    // The checksum's bytes are encoded in the following order. Each group of three bytes yields
    // four Base64 digits, with the least significant digit first.
    let groups: [&[usize]; 6] = [
        &[0, 6, 12],
        &[1, 7, 13],
        &[2, 8, 14],
        &[3, 9, 15],
        &[4, 10, 5],
        &[11],
    ];
    for group in groups {
        let mut bits = 0_usize;
        for byte in group.iter().filter_map(|position| checksum.get(*position)) {
            bits = (bits << 8) | usize::from(*byte);
        }
        let digit_count = group.len() + 1;
        for _ in 0..digit_count {
            if let Some(digit) = MD5_DIGITS.get(bits % 64) {
                text.push(char::from(*digit));
            }
            bits /= 64;
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// The hashes come from OpenSSL 3 and from libxcrypt.
    #[test]
    fn hashes_of_other_programs_accept_only_their_password() {
        for (password, text) in [
            ("secret", "$apr1$Zx3.k9/q$9v0zz2TJUix7DJfR3yC/R."),
            (
                "a longer pässword, above 16 bytes",
                "$apr1$s$c2hqS.uOn348eGinHP7Iz0",
            ),
            ("", "$apr1$empty$2xqo3.Kvhs0trRzrejcx41"),
            ("secret", "$1$salt$ez2vlPGdaLYkJam5pWs/Y1"),
            (
                "secret",
                "$2y$04$abcdefghijklmnopqrstuu2r9OfJnfCsdneAXAGHnS4UpFFP8WIrW",
            ),
            ("secret", "{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ="),
        ] {
            let hash = PasswordHash::parse(text).unwrap();
            assert!(!hash.verify(b"wrong"), "{text}");
            assert!(hash.verify(password.as_bytes()), "{text}");
            assert_eq!(
                hash.verify_quickly(password.as_bytes()),
                Some(true),
                "{text}"
            );
            assert_ne!(hash.verify_quickly(b"wrong"), Some(true), "{text}");
        }
    }

    #[test]
    fn plain_text_and_costly_hashes_are_refused() {
        let error = |text: &str| PasswordHash::parse(text).err();
        assert_eq!(error("secret"), Some(HashError::Unknown));
        assert_eq!(error("{SHA}c2hvcnQ="), Some(HashError::Unknown));
        assert_eq!(
            error(&format!("$2y$15${}", "a".repeat(53))),
            Some(HashError::TooSlow)
        );
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(16))]
        #[test]
        fn a_damaged_hash_accepts_nothing(
            text in r"\$(apr1\$[aé]{0,4}\$a{22}|2y\$04\$(a{21}éa{30}|[!#]{53}))|\{SHA\}.{28}",
        ) {
            prop_assert!(!PasswordHash::parse(&text).is_ok_and(|hash| hash.verify(b"")));
        }
    }
}
