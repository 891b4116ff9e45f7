//! The password hashes that `htpasswd` writes: bcrypt, MD5 (`apr1`) and SHA-1.
//!
//! Source: Apache HTTP Server 2.4 documentation, "Password Formats".

use std::sync::Mutex;

use base64::Engine as _;
use base64::alphabet::BCRYPT;
use base64::engine::GeneralPurpose;
use base64::engine::general_purpose::{NO_PAD, STANDARD};
use ring::digest::{Context, SHA1_FOR_LEGACY_USE_ONLY, SHA256, digest};

use crate::lock;

pub(super) struct PasswordHash {
    text: String,
    scheme: Scheme,
    /// A SHA-256 hash of the last accepted password, so that the slow hash need not run again.
    accepted: Mutex<Vec<u8>>,
}

#[derive(Clone, Copy)]
enum Scheme {
    Bcrypt {
        cost: u32,
        salt: [u8; 16],
        sum: [u8; 23],
    },
    /// MD5-crypt with its prefix, `$1$` or `$apr1$`, which is part of the hashed input.
    Md5(&'static str),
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
        let is_sha1 = |digest| STANDARD.decode(digest).is_ok_and(|bytes| bytes.len() == 20);
        let scheme = match *text.split('$').collect::<Vec<_>>() {
            ["", "2a" | "2b" | "2y", cost, rest] => match cost.parse() {
                Ok(cost @ 4..=BCRYPT_COST_MAX) => {
                    bcrypt_of(cost, rest).ok_or(HashError::Unknown)?
                }
                Ok(0..4) | Err(_) => return Err(HashError::Unknown),
                Ok(_) => return Err(HashError::TooSlow),
            },
            ["", kind @ ("apr1" | "1"), salt, rest] if salt.len() <= 8 && rest.len() == 22 => {
                Scheme::Md5(if kind == "1" { "$1$" } else { "$apr1$" })
            }
            [whole] if whole.strip_prefix("{SHA}").is_some_and(is_sha1) => Scheme::Sha1,
            _ => return Err(HashError::Unknown),
        };
        Ok(PasswordHash {
            text: text.to_owned(),
            scheme,
            accepted: Mutex::default(),
        })
    }

    /// Returns a copy of this hash for checking the passwords of unknown users, so that rejecting
    /// them takes as long as for a real user. The copy does not inherit the cache of the last
    /// accepted password.
    pub fn decoy(&self) -> PasswordHash {
        PasswordHash {
            text: self.text.clone(),
            scheme: self.scheme,
            accepted: Mutex::default(),
        }
    }

    /// Verifies a password if that is cheap, and returns `None` if [`PasswordHash::verify`] is
    /// needed. With a slow scheme, a wrong password always needs it, so that guessing stays costly.
    pub fn verify_quickly(&self, password: &[u8]) -> Option<bool> {
        if let Scheme::Sha1 = self.scheme {
            return Some(self.verify(password));
        }
        let quick = self.quick_hash(password);
        if constant_time_eq(&lock(&self.accepted), &quick) {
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
            Scheme::Bcrypt { cost, salt, sum } => {
                let key: Vec<_> = password
                    .iter()
                    .copied()
                    .chain([0])
                    .take(BCRYPT_KEY_BYTES_MAX)
                    .collect();
                let [computed @ .., _] = bcrypt::bcrypt(cost, salt, &key);
                constant_time_eq(&computed, &sum)
            }
            Scheme::Md5(prefix) => {
                let salt = self.text.split('$').nth(2).unwrap_or_default();
                matches_stored(md5_crypt(password, prefix, salt))
            }
            Scheme::Sha1 => {
                let encoded = STANDARD.encode(digest(&SHA1_FOR_LEGACY_USE_ONLY, password));
                return matches_stored(format!("{{SHA}}{encoded}"));
            }
        };
        if is_valid {
            *lock(&self.accepted) = self.quick_hash(password);
        }
        is_valid
    }

    fn quick_hash(&self, password: &[u8]) -> Vec<u8> {
        let mut context = Context::new(&SHA256);
        context.update(self.text.as_bytes());
        context.update(password);
        context.finish().as_ref().to_vec()
    }
}

/// Decodes the last field of a bcrypt hash. `digits` contains the salt and then the checksum, in
/// bcrypt's variant of Base64.
fn bcrypt_of(cost: u32, digits: &str) -> Option<Scheme> {
    let base64 = GeneralPurpose::new(&BCRYPT, NO_PAD.with_decode_allow_trailing_bits(true));
    let (salt, sum) = digits.split_at_checked(22)?;
    let salt = base64.decode(salt).ok()?.try_into().ok()?;
    Some(Scheme::Bcrypt {
        cost,
        salt,
        sum: base64.decode(sum).ok()?.try_into().ok()?,
    })
}

/// Compares two byte strings in constant time, so that the timing does not show where they differ.
fn constant_time_eq(one: &[u8], other: &[u8]) -> bool {
    let difference = one
        .iter()
        .zip(other)
        .fold(0, |all, (one, other)| all | (one ^ other));
    one.len() == other.len() && std::hint::black_box(difference) == 0
}

/// Computes an MD5-crypt hash in the form that `htpasswd` writes, including its prefix and salt.
fn md5_crypt(password: &[u8], prefix: &str, salt_text: &str) -> String {
    let salt = salt_text.as_bytes();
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
    let mut text = format!("{prefix}{salt_text}$");
    for group in groups {
        let bytes = group.iter().filter_map(|position| sum.get(*position));
        let number = bytes.fold(0, |number, byte| number << 8 | usize::from(*byte));
        let digits = (0..=group.len()).filter_map(|place| DIGITS.get(number >> (6 * place) & 63));
        text.extend(digits.map(|digit| char::from(*digit)));
    }
    text
}

const DIGITS: &[u8] = b"./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
/// The bcrypt algorithm ignores everything after this many bytes of a password.
const BCRYPT_KEY_BYTES_MAX: usize = 72;
/// The highest bcrypt cost that is accepted, which takes about a second. Each further step would
/// double the time for which one login blocks the next.
const BCRYPT_COST_MAX: u32 = 14;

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
