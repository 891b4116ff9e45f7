//! What surrounds the messages of a pool. Any program can send to the gossip port, and stray
//! messages could merge two pools. An optional label says which pool a message is for, and an
//! optional shared key encrypts and authenticates it. Checksums and compression are read here too.
//!
//! Invariant: bytes of another pool, or of a sender without the key, are refused as a whole.

use std::borrow::Cow;
use std::fmt;
use std::sync::Arc;

use ring::aead::{AES_128_GCM, AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use weezl::decode::Decoder;
use weezl::{BitOrder, LzwStatus};

use super::msgpack::Reader;
use super::{WireError, tag};
use crate::keyring::Keyring;

/// A key that all members share. It encrypts and authenticates messages.
#[derive(Clone)]
pub struct GossipKey {
    cipher: Arc<LessSafeKey>,
    bytes: Arc<[u8]>,
}

/// Leaves out the bytes, which are a secret.
impl fmt::Debug for GossipKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("GossipKey")
    }
}

/// The label and the keys of a pool.
#[derive(Debug)]
pub struct Envelope {
    label: Vec<u8>,
    pub keyring: Keyring,
}

/// Bytes that differ for every message with the same key.
pub type NonceBytes = [u8; 12];

impl GossipKey {
    /// A key of 16 or 32 bytes, for AES-128 or AES-256; none for another length.
    pub fn new(bytes: &[u8]) -> Option<Self> {
        let algorithm = if bytes.len() == 16 {
            &AES_128_GCM
        } else {
            &AES_256_GCM
        };
        let cipher = LessSafeKey::new(UnboundKey::new(algorithm, bytes).ok()?).into();
        Some(Self {
            cipher,
            bytes: bytes.into(),
        })
    }

    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// The version, the nonce, the ciphertext and its tag.
    fn seal(&self, plain: Vec<u8>, nonce: NonceBytes, extra: &[u8]) -> Vec<u8> {
        let mut sealed = plain;
        let nonce_value = Nonce::assume_unique_for_key(nonce);
        let sealing =
            self.cipher
                .seal_in_place_append_tag(nonce_value, Aad::from(extra), &mut sealed);
        assert!(
            sealing.is_ok(),
            "a message is shorter than the limit of AES-GCM, 64 GiB"
        );
        sealed.splice(..0, [UNPADDED].into_iter().chain(nonce));
        sealed
    }

    fn open(&self, sealed: &[u8], extra: &[u8]) -> Result<Vec<u8>, WireError> {
        let (&version, rest) = sealed.split_first().ok_or(WireError::Truncated)?;
        let (nonce, rest) = rest.split_first_chunk().ok_or(WireError::Truncated)?;
        let mut plain = rest.to_vec();
        let nonce = Nonce::assume_unique_for_key(*nonce);
        let opened = self
            .cipher
            .open_in_place(nonce, Aad::from(extra), &mut plain);
        let mut len = opened.map_err(|_| WireError::OtherKey)?.len();
        if version == PADDED {
            let padding = plain.get(..len).and_then(|plain| plain.last());
            len = len.saturating_sub(padding.copied().unwrap_or_default().into());
        }
        plain.truncate(len);
        Ok(plain)
    }
}

impl PartialEq for GossipKey {
    fn eq(&self, other: &Self) -> bool {
        self.bytes == other.bytes
    }
}

impl Eq for GossipKey {}

impl Envelope {
    /// An empty label is none. A longer label than 255 bytes cannot be written: it is cut.
    pub fn new(label: &str, keyring: Keyring) -> Self {
        Self {
            label: label.bytes().take(LABEL_BYTES_MAX).collect(),
            keyring,
        }
    }

    /// The bytes that a packet has besides its messages.
    pub fn packet_overhead_bytes(&self) -> usize {
        self.label_header().len()
            + if self.keyring.keys.is_empty() {
                0
            } else {
                ENCRYPTION_BYTES
            }
    }

    pub fn seal_packet(&self, plain: Vec<u8>, nonce: NonceBytes) -> Vec<u8> {
        let mut packet = match self.keyring.outgoing() {
            Some(key) => key.seal(plain, nonce, &self.label),
            None => plain,
        };
        packet.splice(..0, self.label_header());
        packet
    }

    /// # Errors
    /// If the packet is of another pool, or damaged.
    pub fn open_packet<'a>(&self, packet: &'a [u8]) -> Result<Cow<'a, [u8]>, WireError> {
        let body = self.strip_label(packet)?;
        match self.decrypt(body, &self.label) {
            Ok(plain) => decompress(Cow::Owned(checked(&plain)?.to_vec()), PACKET_BYTES_MAX),
            // A packet does not say whether it is encrypted.
            Err(_) if self.keyring.accepts_plain_text() => {
                decompress(Cow::Borrowed(checked(body)?), PACKET_BYTES_MAX)
            }
            Err(error) => Err(error),
        }
    }

    /// Only the side that opens the connection writes the label; both authenticate it.
    pub fn seal_stream(&self, plain: Vec<u8>, nonce: NonceBytes, is_request: bool) -> Vec<u8> {
        let mut out = if is_request {
            self.label_header()
        } else {
            Vec::new()
        };
        let Some(key) = self.keyring.outgoing() else {
            out.extend(plain);
            return out;
        };
        let len = u32::try_from(plain.len() + ENCRYPTION_BYTES).unwrap_or(u32::MAX);
        let mut head = vec![tag::ENCRYPTED];
        head.extend(len.to_be_bytes());
        out.extend_from_slice(&head);
        head.extend_from_slice(&self.label);
        out.extend(key.seal(plain, nonce, &head));
        out
    }

    /// # Errors
    /// If the message is of another pool, or damaged.
    pub fn open_stream<'a>(
        &self,
        message: &'a [u8],
        is_request: bool,
    ) -> Result<Cow<'a, [u8]>, WireError> {
        let body = if is_request {
            self.strip_label(message)?
        } else {
            message
        };
        let plain = match body.first() {
            Some(&tag::ENCRYPTED) => {
                let (head, sealed) = body.split_at_checked(5).ok_or(WireError::Truncated)?;
                Cow::Owned(self.decrypt(sealed, &[head, &self.label].concat())?)
            }
            // A node without a key cannot encrypt its complaint.
            Some(&tag::ERROR) => Cow::Borrowed(body),
            _ if self.keyring.accepts_plain_text() => Cow::Borrowed(body),
            _ => return Err(WireError::NotEncrypted),
        };
        decompress(plain, STREAM_BYTES_MAX)
    }

    fn decrypt(&self, sealed: &[u8], extra: &[u8]) -> Result<Vec<u8>, WireError> {
        let mut opened = Err(WireError::NoKey);
        for key in &self.keyring.keys {
            opened = opened.or_else(|_| key.open(sealed, extra));
        }
        opened
    }

    fn label_header(&self) -> Vec<u8> {
        match u8::try_from(self.label.len()) {
            Ok(len @ 1..) => [&[tag::LABEL, len], &self.label[..]].concat(),
            _ => Vec::new(),
        }
    }

    fn strip_label<'a>(&self, bytes: &'a [u8]) -> Result<&'a [u8], WireError> {
        let (label, rest) = match bytes {
            [tag::LABEL, len, rest @ ..] => rest
                .split_at_checked((*len).into())
                .ok_or(WireError::Truncated)?,
            _ => (&[][..], bytes),
        };
        if label == self.label {
            Ok(rest)
        } else {
            Err(WireError::OtherLabel)
        }
    }
}

/// The message behind its checksum, if it has one.
fn checked(bytes: &[u8]) -> Result<&[u8], WireError> {
    let [tag::CHECKSUM, rest @ ..] = bytes else {
        return Ok(bytes);
    };
    let (sum, rest) = rest.split_first_chunk().ok_or(WireError::Truncated)?;
    if crc32fast::hash(rest) == u32::from_be_bytes(*sum) {
        Ok(rest)
    } else {
        Err(WireError::Malformed("the checksum is wrong"))
    }
}

fn decompress(plain: Cow<'_, [u8]>, bytes_max: usize) -> Result<Cow<'_, [u8]>, WireError> {
    let [tag::COMPRESSED, record @ ..] = &plain[..] else {
        return Ok(plain);
    };
    let mut algorithm = 0u8;
    let mut packed = &[][..];
    Reader::new(record).record(|key, value| {
        match key {
            "Algo" => algorithm = value.unsigned()?,
            "Buf" => packed = value.bytes()?,
            _ => value.skip()?,
        }
        Ok(())
    })?;
    if algorithm != LZW {
        return Err(WireError::Malformed("unknown compression"));
    }
    let bytes_max = bytes_max.min(PACKET_BYTES_MAX + packed.len() * COMPRESSION_MAX);
    let mut decoder = Decoder::new(BitOrder::Lsb, 8);
    let mut out = Vec::new();
    let mut chunk = [0; 4096];
    loop {
        let progress = decoder.decode_bytes(packed, &mut chunk);
        packed = packed.get(progress.consumed_in..).unwrap_or_default();
        out.extend_from_slice(chunk.get(..progress.consumed_out).unwrap_or_default());
        if out.len() > bytes_max {
            return Err(WireError::Malformed("too large when decompressed"));
        }
        match progress.status {
            Ok(LzwStatus::Ok) => {}
            Ok(LzwStatus::Done) => return Ok(Cow::Owned(out)),
            Ok(LzwStatus::NoProgress) => return Err(WireError::Truncated),
            Err(_) => return Err(WireError::Malformed("damaged compression")),
        }
    }
}

/// The versions of encryption. The padding of the older one fills blocks of 16 bytes.
const PADDED: u8 = 0;
const UNPADDED: u8 = 1;
/// The version, the nonce and the tag.
const ENCRYPTION_BYTES: usize = 1 + 12 + 16;
const LZW: u8 = 0;
/// The state of a large pool becomes a few times smaller. More would let a short message cost much.
const COMPRESSION_MAX: usize = 32;
/// The length has one byte.
pub const LABEL_BYTES_MAX: usize = 255;
/// The largest datagram: no honest sender compresses more into one.
const PACKET_BYTES_MAX: usize = 1 << 16;
/// The largest message of a stream, before and after compression. The state of 50,000 members with
/// 300 bytes each fits. memberlist has the same limit for encrypted ones.
pub const STREAM_BYTES_MAX: usize = 20 << 20;
