//! An ordered map and an ordered set that compile to little machine code.
//!
//! The standard library compiles its whole B-tree again for each pair of key and value types, and
//! the core has more than a hundred such pairs. [`SortedMap`] and [`SortedSet`] iterate in the same
//! order, and a method with the name of a standard one has the same effect.
//!
//! They suit up to a few hundred thousand entries. Keep the standard types in the public libraries,
//! for types that are compiled anyway such as `BTreeSet<String>`, and for maps that gain and lose
//! an entry with each request, because a `SortedMap` allocates whenever it stops being empty.

#![forbid(unsafe_code)]

pub mod iter;
mod map;
mod serialization;
mod set;
#[cfg(test)]
mod tests;

pub use self::map::{Entry, SortedMap};
pub use self::set::SortedSet;
