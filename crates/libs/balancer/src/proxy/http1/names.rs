//! Converts the field names in messages to `HeaderName`s, and remembers the results.
//!
//! Clients and instances send the same few names again and again. Converting one means
//! validating it, changing it to lower case and, unless it is a standard name, allocating
//! a copy.
//!
//! Invariant: a cached name is used only for exactly the same text, so the cache changes no result.

use std::cell::RefCell;

use hyper::header::{HeaderName, InvalidHeaderName};

/// The size of each thread's cache. A name replaces any other one that needs the same slot.
const SLOT_COUNT: usize = 256;
/// Longer names are not cached, so that a peer cannot make the cache large.
const CACHED_NAME_BYTES_MAX: usize = 64;

struct CachedName {
    /// The name as the peer has spelled it.
    text: Box<str>,
    name: HeaderName,
}

thread_local! {
    static CACHE: RefCell<[Option<CachedName>; SLOT_COUNT]> =
        const { RefCell::new([const { None }; SLOT_COUNT]) };
}

/// Returns the same result as `HeaderName::from_bytes`.
#[inline]
pub fn parse(text: &str) -> Result<HeaderName, InvalidHeaderName> {
    CACHE.with_borrow_mut(|slots| {
        #[expect(clippy::indexing_slicing, reason = "`slot_of` is below `SLOT_COUNT`")]
        let slot = &mut slots[slot_of(text)];
        if let Some(cached) = slot
            && *cached.text == *text
        {
            return Ok(cached.name.clone());
        }
        let name = HeaderName::from_bytes(text.as_bytes())?;
        if text.len() <= CACHED_NAME_BYTES_MAX {
            *slot = Some(CachedName {
                text: text.into(),
                name: name.clone(),
            });
        }
        Ok(name)
    })
}

/// Hashes only the length and two bytes of a name, because reading all of it would cost nearly as
/// much as the conversion.
fn slot_of(text: &str) -> usize {
    let bytes = text.as_bytes();
    let byte_at = |index: usize| usize::from(bytes.get(index).copied().unwrap_or(0));
    let length = bytes.len();
    let last = byte_at(length.saturating_sub(1));
    (31 * length + 7 * byte_at(length / 2) + last) % SLOT_COUNT
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// The small alphabet makes names repeat, and compete for the same slot.
        #[test]
        fn the_cache_changes_no_result(
            texts in prop::collection::vec("[aAb ]{0,5}|a{60,70}", 0..50),
        ) {
            for text in texts {
                prop_assert_eq!(parse(&text).ok(), HeaderName::from_bytes(text.as_bytes()).ok());
            }
        }
    }
}
