//! The type that describes a key inside a block, and the macro for lists of such keys.

/// A block, or a key inside one.
pub struct BlockKey {
    /// The full name of the key, such as `service.weights.passing`.
    pub key: &'static str,
    /// The type of the value, in words.
    pub type_name: &'static str,
    /// The default in Markdown: a value in backticks, or a phrase. Empty for a block that has only
    /// the defaults of its keys.
    pub default: &'static str,
    /// One to three sentences of Markdown.
    pub doc: &'static str,
}

/// Builds a slice of `BlockKey`s from lines of the form `"key" "type" "default" : "text";`.
macro_rules! block_keys {
    ($($key:literal $type_name:literal $default:literal : $doc:literal;)*) => {
        &[$(BlockKey { key: $key, type_name: $type_name, default: $default, doc: $doc }),*]
    };
}

pub(super) use block_keys;
