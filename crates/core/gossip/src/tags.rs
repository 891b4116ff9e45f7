//! The tags of a member, which every other member knows.
//!
//! Gossip carries them as the node's metadata ("meta"): a marker byte, and then a MessagePack map.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::wire::msgpack::{Reader, Writer};

/// A member's tags: a map from names to values. Tags are stored in their wire encoding, which
/// saves memory in a large pool.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Tags(Arc<[u8]>);

/// The error for tags that are too large for an alive message. It holds their encoded size.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the tags have {0} bytes, but the limit is {META_BYTES_MAX}")]
pub struct TagsError(pub usize);

impl Tags {
    /// Encodes a map of tags.
    ///
    /// # Errors
    /// Fails if the encoded tags are larger than 512 bytes.
    pub fn new(tags: &BTreeMap<String, String>) -> Result<Self, TagsError> {
        let mut meta = vec![MAP_MARKER];
        let writer = &mut Writer::new(&mut meta);
        writer.map(tags.len());
        for (name, value) in tags {
            writer.text(name).text(value);
        }
        if meta.len() > META_BYTES_MAX {
            Err(TagsError(meta.len()))
        } else {
            Ok(Self(meta.into()))
        }
    }

    pub(crate) fn from_meta(meta: &[u8]) -> Self {
        Self(meta.into())
    }

    pub(crate) fn meta(&self) -> &[u8] {
        &self.0
    }

    pub fn get(&self, name: &str) -> Option<&str> {
        self.iter()
            .find(|(tag_name, _)| *tag_name == name)
            .map(|(_, value)| value)
    }

    /// Returns all tags, in no particular order. Iteration stops at a tag that cannot be decoded.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        // The oldest serf agents send a bare role string instead of a map of tags.
        let (bare_role, map): (Option<&str>, &[u8]) = match self.meta() {
            [MAP_MARKER, map @ ..] => (None, map),
            bytes => (str::from_utf8(bytes).ok(), [].as_slice()),
        };
        let role_tag = bare_role
            .filter(|role| !role.is_empty())
            .map(|role| ("role", role));

        let mut reader = Reader::new(map);
        let count = reader.map().unwrap_or_default();
        let tags = (0..count).map_while(move |_| {
            let name = reader.text().ok()?;
            let value = reader.text().ok()?;
            Some((name, value))
        });
        role_tag.into_iter().chain(tags)
    }
}

impl std::fmt::Debug for Tags {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_map().entries(self.iter()).finish()
    }
}

/// The first byte of an encoded map of tags. The oldest serf agents send just a role name instead
/// of a map, without this byte.
const MAP_MARKER: u8 = 0xff;
/// The maximum size of a node's encoded tags, which is memberlist's limit for node metadata.
pub const META_BYTES_MAX: usize = 512;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tags_read_back() {
        let map = BTreeMap::from([("role", "node"), ("dc", "dc1"), ("segment", "")]);
        let map = map
            .into_iter()
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .collect();
        let tags = Tags::new(&map).unwrap();
        assert_eq!(tags.iter().count(), 3);
        assert_eq!(
            (tags.get("dc"), tags.get("segment"), tags.get("x")),
            (Some("dc1"), Some(""), None)
        );
    }

    #[test]
    fn a_bare_text_is_the_role() {
        let tags = Tags::from_meta(b"web");
        assert_eq!(tags.iter().collect::<Vec<_>>(), [("role", "web")]);
        assert_eq!(Tags::default().iter().count(), 0);
    }

    #[test]
    fn too_large_tags_are_refused() {
        let map = BTreeMap::from([("a".to_owned(), "b".repeat(510))]);
        assert_eq!(Tags::new(&map), Err(TagsError(517)));
    }
}
