//! The envelope around the messages of a pool, which is a set of agents that gossip together. Any
//! program can send to the gossip port, and stray messages could merge two pools. An optional label
//! says which pool a message is for, and an optional shared key encrypts and authenticates it.
//! Checksums and compression are read here too.
//!
//! Invariant: a message from another pool, or from a sender without the key, is refused entirely.
//! The exceptions are an error reply over TCP, and a keyring that still accepts plain text.

use std::borrow::Cow;
use std::fmt;
use std::sync::Arc;

use ring::aead::{AES_128_GCM, AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use weezl::decode::Decoder;
use weezl::{BitOrder, LzwStatus};

use super::msgpack::Reader;
use super::{WireError, tag};
use crate::keyring::Keyring;

/// The version byte of the older encryption format, which pads the message to blocks of 16 bytes.
const PADDED: u8 = 0;
/// The version byte of the current encryption format, which uses no padding.
const UNPADDED: u8 = 1;
/// The bytes that encryption adds to a message: the version, the nonce and the authentication tag.
const ENCRYPTION_BYTES: usize = 1 + 12 + 16;
/// The bytes in front of an encrypted TCP message: a type byte, and the length as a `u32`.
const STREAM_HEAD_BYTES: usize = 1 + 4;
/// The number that identifies LZW, the only compression algorithm.
const LZW: u8 = 0;
const LZW_LITERAL_BITS: u8 = 8;
/// A message may expand to at most this multiple of its compressed size. Real member lists compress
/// far less, and a higher limit would let a short message use a lot of memory.
const COMPRESSION_RATIO_MAX: usize = 32;
/// The maximum length of a pool's label, because the length is encoded in a single byte.
pub const LABEL_BYTES_MAX: usize = 255;
/// The maximum size of a decompressed packet. This is the size of the largest datagram, and no
/// well-behaved sender compresses more than that into one packet.
const PACKET_BYTES_MAX: usize = 1 << 16;
/// The maximum size of a TCP message, whether compressed or not. It fits the state of 50,000
/// members with 300 bytes each. memberlist has the same limit for encrypted messages.
pub const STREAM_BYTES_MAX: usize = 20 << 20;

/// A key that all members share. It encrypts and authenticates messages.
#[derive(Clone)]
pub struct GossipKey {
    cipher: Arc<LessSafeKey>,
    bytes: Arc<[u8]>,
}

/// The debug output omits the key's bytes, because they are secret.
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

/// An AES-GCM nonce, which must be different for every message that one key encrypts.
pub type NonceBytes = [u8; 12];

impl GossipKey {
    /// Creates an AES-128 key from 16 bytes, or an AES-256 key from 32 bytes. Returns `None` for
    /// any other length.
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

    /// Encrypts a message. The result consists of a version byte, the nonce, the ciphertext and the
    /// authentication tag.
    fn seal(&self, plain: Vec<u8>, nonce: NonceBytes, associated_data: &[u8]) -> Vec<u8> {
        let mut sealed = plain;
        let nonce_value = Nonce::assume_unique_for_key(nonce);
        let sealing = self.cipher.seal_in_place_append_tag(
            nonce_value,
            Aad::from(associated_data),
            &mut sealed,
        );
        assert!(
            sealing.is_ok(),
            "a message is shorter than the limit of AES-GCM, 64 GiB"
        );
        // Insert the version byte and the nonce at the front.
        sealed.splice(..0, [UNPADDED].into_iter().chain(nonce));
        sealed
    }

    /// Decrypts and authenticates a message in the format that `seal` produces.
    fn open(&self, sealed: &[u8], associated_data: &[u8]) -> Result<Vec<u8>, WireError> {
        let (&version, rest) = sealed.split_first().ok_or(WireError::Truncated)?;
        let (nonce, ciphertext) = rest.split_first_chunk().ok_or(WireError::Truncated)?;
        let mut plain = ciphertext.to_vec();
        let nonce = Nonce::assume_unique_for_key(*nonce);
        let opened = self
            .cipher
            .open_in_place(nonce, Aad::from(associated_data), &mut plain);
        let mut len = opened.map_err(|_| WireError::OtherKey)?.len();
        if version == PADDED {
            // The last byte says how many bytes of padding there are.
            let last_byte = plain.get(..len).and_then(|padded| padded.last());
            let padding_bytes = last_byte.copied().unwrap_or_default();
            len = len.saturating_sub(padding_bytes.into());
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
    /// Creates an envelope. An empty label means that messages carry no label. A label that is
    /// longer than 255 bytes cannot be encoded, and is truncated.
    pub fn new(label: &str, keyring: Keyring) -> Self {
        Self {
            label: label.bytes().take(LABEL_BYTES_MAX).collect(),
            keyring,
        }
    }

    /// Returns the number of bytes that the label and the encryption add to a packet.
    pub fn packet_overhead_bytes(&self) -> usize {
        let encryption_bytes = if self.keyring.keys.is_empty() {
            0
        } else {
            ENCRYPTION_BYTES
        };
        self.label_header().len() + encryption_bytes
    }

    pub fn seal_packet(&self, plain: Vec<u8>, nonce: NonceBytes) -> Vec<u8> {
        let mut packet = match self.keyring.outgoing() {
            Some(key) => key.seal(plain, nonce, &self.label),
            None => plain,
        };
        // Insert the label at the front.
        packet.splice(..0, self.label_header());
        packet
    }

    /// Checks the label of a packet, and returns its decrypted and decompressed content.
    ///
    /// # Errors
    /// Fails if the packet belongs to another pool, or is damaged.
    pub fn open_packet<'a>(&self, packet: &'a [u8]) -> Result<Cow<'a, [u8]>, WireError> {
        let body = self.strip_label(packet)?;
        match self.decrypt(body, &self.label) {
            Ok(plain) => decompress(
                Cow::Owned(verify_checksum(&plain)?.to_vec()),
                PACKET_BYTES_MAX,
            ),
            // A packet does not say whether it is encrypted, so one that cannot be decrypted may
            // be plain text.
            Err(_) if self.keyring.accepts_plain_text() => {
                decompress(Cow::Borrowed(verify_checksum(body)?), PACKET_BYTES_MAX)
            }
            Err(error) => Err(error),
        }
    }

    /// Wraps a message for a TCP stream. Only a request starts with the label, but the encryption
    /// authenticates the label in both directions.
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
        let mut associated_data = head;
        associated_data.extend_from_slice(&self.label);
        out.extend(key.seal(plain, nonce, &associated_data));
        out
    }

    /// Returns the decrypted and decompressed content of a message from a TCP stream.
    ///
    /// # Errors
    /// Fails if the message belongs to another pool, or is damaged.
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
                let (head, sealed) = body
                    .split_at_checked(STREAM_HEAD_BYTES)
                    .ok_or(WireError::Truncated)?;
                let associated_data = [head, &self.label].concat();
                Cow::Owned(self.decrypt(sealed, &associated_data)?)
            }
            // Error replies are accepted in plain text, because a node without a key cannot
            // encrypt the reply that says so.
            Some(&tag::ERROR) => Cow::Borrowed(body),
            _ if self.keyring.accepts_plain_text() => Cow::Borrowed(body),
            _ => return Err(WireError::NotEncrypted),
        };
        decompress(plain, STREAM_BYTES_MAX)
    }

    /// Tries each key in turn. If none of them works, returns the error for the last one.
    fn decrypt(&self, sealed: &[u8], associated_data: &[u8]) -> Result<Vec<u8>, WireError> {
        let mut last_error = WireError::NoKey;
        for key in &self.keyring.keys {
            match key.open(sealed, associated_data) {
                Ok(plain) => return Ok(plain),
                Err(error) => last_error = error,
            }
        }
        Err(last_error)
    }

    /// Encodes the label as a type byte, a length and the text. An empty label yields no bytes.
    fn label_header(&self) -> Vec<u8> {
        match u8::try_from(self.label.len()) {
            Ok(len @ 1..) => [&[tag::LABEL, len], &self.label[..]].concat(),
            _ => Vec::new(),
        }
    }

    /// Removes the label from the front of a message, and checks that it is the label of this pool.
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

/// Verifies and removes the checksum in front of a message, if there is one.
fn verify_checksum(bytes: &[u8]) -> Result<&[u8], WireError> {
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

/// Decompresses a message if it is marked as compressed. Any other message is returned as it is.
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
    // Limit the decompressed size, so that a tiny message cannot make us allocate a lot of memory.
    // The limit is `COMPRESSION_RATIO_MAX` times the compressed size, plus the size of one packet
    // to allow for small messages that compress very well.
    let bytes_max = bytes_max.min(PACKET_BYTES_MAX + packed.len() * COMPRESSION_RATIO_MAX);
    decode_lzw(packed, bytes_max).map(Cow::Owned)
}

/// Decodes LZW data in chunks, and fails as soon as the output exceeds `bytes_max`.
fn decode_lzw(mut packed: &[u8], bytes_max: usize) -> Result<Vec<u8>, WireError> {
    let mut decoder = Decoder::new(BitOrder::Lsb, LZW_LITERAL_BITS);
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
            Ok(LzwStatus::Done) => return Ok(out),
            Ok(LzwStatus::NoProgress) => return Err(WireError::Truncated),
            Err(_) => return Err(WireError::Malformed("damaged compression")),
        }
    }
}
