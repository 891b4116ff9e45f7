//! Proofs that an agent knows a gossip key. Each end of a connection chooses a random number, and
//! sends an HMAC of both numbers and of the purpose of the connection. A proof therefore cannot be
//! replayed, or used for another purpose.
//!
//! An agent proves the key with which it sends gossip, and accepts the keys that its gossip
//! accepts. Unencrypted gossip counts as the empty key, which everybody can prove.

use ring::hmac;
use tribune_gossip::{GossipKey, Keyring};

/// The length in bytes of the random challenge that each end sends in the handshake, and of the
/// HMAC with which it proves that it knows the gossip key.
pub(super) const NUMBER_BYTES: usize = 32;
/// If gossip is not encrypted, the handshake on the server port uses this empty key in place of the
/// gossip key.
const EMPTY_KEY: &[u8] = &[];
/// The handshake on the server port does not use the gossip key directly, but a key that is derived
/// by hashing the gossip key with this label. That way, the same key is never used both to encrypt
/// gossip and to authenticate connections.
const KEY_LABEL: &[u8] = b"tribune server port 1";

/// The data that an agent signs to prove that it knows the gossip key. The random challenges of
/// both ends (`dialler` and `acceptor`) make the signature valid for one connection only.
#[derive(Clone, Copy)]
pub(super) struct Claim {
    /// The byte that says what the connection is for, such as Raft messages or a client agent's
    /// requests.
    pub purpose: u8,
    /// True if the proof comes from the end that opened the connection.
    pub is_dialler: bool,
    pub dialler: [u8; NUMBER_BYTES],
    pub acceptor: [u8; NUMBER_BYTES],
}

impl Claim {
    /// Computes the HMAC of this handshake data, which proves that this agent knows the gossip key.
    /// It uses the key with which the agent encrypts its outgoing gossip.
    pub fn prove(&self, keyring: &Keyring) -> hmac::Tag {
        let gossip_key: &[u8] = keyring.outgoing().map_or(EMPTY_KEY, GossipKey::bytes);
        hmac::sign(&derive_key(gossip_key), &self.signed_bytes())
    }

    /// True if `proof` is a valid HMAC of this handshake data under one of the gossip keys that
    /// this agent accepts.
    pub fn is_proven(&self, keyring: &Keyring, proof: &[u8]) -> bool {
        let is_signed_with =
            |key: &[u8]| hmac::verify(&derive_key(key), &self.signed_bytes(), proof).is_ok();
        if keyring.keys.iter().any(|key| is_signed_with(key.bytes())) {
            return true;
        }
        keyring.accepts_plain_text() && is_signed_with(EMPTY_KEY)
    }

    fn signed_bytes(&self) -> Vec<u8> {
        let header = [self.purpose, u8::from(self.is_dialler)];
        [&header[..], &self.dialler, &self.acceptor].concat()
    }
}

/// Derives from a gossip key the HMAC key that authenticates connections to the server port.
fn derive_key(gossip_key: &[u8]) -> hmac::Key {
    let gossip_key = hmac::Key::new(hmac::HMAC_SHA256, gossip_key);
    hmac::Key::new(
        hmac::HMAC_SHA256,
        hmac::sign(&gossip_key, KEY_LABEL).as_ref(),
    )
}

#[cfg(test)]
mod tests {
    use tribune_base::entropy::random_bytes;

    use super::*;

    #[test]
    fn a_proof_is_valid_for_one_connection_and_one_purpose() {
        let keyring = GossipKey::new(b"0123456789abcdef").into();
        let claim = Claim {
            purpose: 3,
            is_dialler: true,
            dialler: random_bytes(),
            acceptor: [7; 32],
        };
        let proof = claim.prove(&keyring);
        let is_valid = |claim: Claim| claim.is_proven(&keyring, proof.as_ref());
        assert!(is_valid(claim));
        assert!(!is_valid(Claim {
            purpose: 4,
            ..claim
        }));
        assert!(!is_valid(Claim {
            is_dialler: false,
            ..claim
        }));
        assert!(!is_valid(Claim {
            dialler: random_bytes(),
            ..claim
        }));
        assert!(!is_valid(Claim {
            acceptor: random_bytes(),
            ..claim
        }));
    }
}
