//! The statements that servers sign for agents with the key of the built-in CA. A `Seal` vouches
//! for a list of instances that a keeper (a client agent) stores for others in case of an outage.
//! A `Note` allows an agent to use keepers or to be one.
//!
//! Invariant: each kind of statement is signed with its own prefix, so that no signature is valid
//! for another kind of statement, or for a certificate.

use bytes::Bytes;
use ring::rand::SystemRandom;
use ring::signature::{
    ECDSA_P256_SHA256_ASN1, ECDSA_P256_SHA256_ASN1_SIGNING, EcdsaKeyPair, KeyPair as _,
    UnparsedPublicKey,
};
use serde::{Deserialize, Serialize};
use tribune_state::codec::append;
use tribune_state::feed::Seal;
use tribune_state::mesh_ca::CaRoot;

/// Something that a server can sign.
pub trait Statement: Serialize {
    /// A prefix that is put before the serialised value when it is signed. Each type has its own
    /// prefix, so that a signature for one type is never valid for another.
    const KIND: &[u8];
}

impl Statement for Seal {
    const KIND: &[u8] = b"tribune seal 1\0";
}

/// A permit, signed by a server, for the agent with a given certificate. It lets the agent be a
/// keeper (a client agent that stores service instances for others during an outage), and fetch
/// instances from keepers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Note {
    /// The SHA-256 hash of the agent's self-signed certificate.
    pub certificate: [u8; 32],
    /// When this permit expires, in milliseconds since 1970. A server issues the permit to a client
    /// agent, which must show it to other agents before they exchange cached service instances with
    /// it.
    pub until_ms: u64,
    /// True if ACLs were enabled when a server signed this permit, which lets an agent exchange
    /// cached service instances with other agents. With ACLs enabled, the server signs only if the
    /// agent's token may read all services and nodes.
    pub is_checked: bool,
}

impl Statement for Note {
    const KIND: &[u8] = b"tribune note 1\0";
}

/// The public keys of the built-in CA's roots, with which agents verify what servers have signed.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ServerKeys(Vec<Bytes>);

impl ServerKeys {
    pub fn of<'a>(roots: impl Iterator<Item = &'a CaRoot>) -> ServerKeys {
        let public = |key: EcdsaKeyPair| Bytes::copy_from_slice(key.public_key().as_ref());
        ServerKeys(roots.filter_map(key_pair_of).map(public).collect())
    }

    /// True if `signature` is valid for `statement` under any of the keys.
    pub fn have_signed<S: Statement>(&self, statement: &S, signature: &[u8]) -> bool {
        let message = append(statement, S::KIND.to_vec());
        let mut keys = self
            .0
            .iter()
            .map(|key| UnparsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, key));
        keys.any(|key| key.verify(&message, signature).is_ok())
    }
}

/// Signs `statement` with the private key of the CA root `root`. The signed bytes are `S::KIND`,
/// followed by the serialised `statement`. Returns `None` if `root` has no usable private key.
pub fn sign<S: Statement>(root: &CaRoot, statement: &S) -> Option<Bytes> {
    let key = key_pair_of(root)?;
    let message = append(statement, S::KIND.to_vec());
    let signature = key.sign(&SystemRandom::new(), &message).ok()?;
    Some(Bytes::copy_from_slice(signature.as_ref()))
}

fn key_pair_of(root: &CaRoot) -> Option<EcdsaKeyPair> {
    let der = super::keys::pkcs8(root.signing_key.expose())?;
    let algorithm = &ECDSA_P256_SHA256_ASN1_SIGNING;
    EcdsaKeyPair::from_pkcs8(algorithm, &der, &SystemRandom::new()).ok()
}
