//! Flattens ("spreads") a YAML file into its *leaves*: the scalar values, each with its path.
//!
//! The file is read as a stream of events instead of as a tree. This keeps the spelling of values,
//! and allows a limit on aliases (`*name`), which repeat a node that has an anchor (`&name`). A few
//! lines of aliases can expand to gigabytes.

use std::collections::{BTreeSet, HashMap};

use granit_parser::Event;

use super::yaml_syntax::ValidYaml;
use super::{FormatError, Leaves};

const DEPTH_MAX: usize = 64;
/// Limits the total memory for the values that have an anchor.
const ANCHORS_BYTES_MAX: usize = 32 << 20;
/// The estimated memory that one value needs in addition to its text.
const LEAF_OVERHEAD_BYTES: usize = 64;
/// The id that the parser gives to a node without an anchor.
const NO_ANCHOR: usize = 0;
/// The name of a member whose value is merged into the surrounding map.
const MERGE_KEY: &str = "<<";

pub(super) fn check(text: &str) -> Result<(), FormatError> {
    validate(text).map(drop)
}

pub(super) fn spread(text: &str) -> Result<Leaves, FormatError> {
    let yaml = validate(text)?;
    let mut reader = Reader {
        events: yaml.events(),
        anchors: HashMap::new(),
        anchors_bytes: 0,
    };
    let mut documents = Vec::new();
    while let Some(event) = reader.events.next() {
        let depth = 0;
        // The events that start or end a stream or a document are no nodes, and add nothing.
        documents.extend(reader.node(event, depth)?);
        documents.retain(has_content);
        if documents.len() > 1 {
            return Err(FormatError::SeveralDocuments);
        }
    }
    Ok(documents.pop().unwrap_or_default())
}

fn validate(text: &str) -> Result<ValidYaml<'_>, FormatError> {
    ValidYaml::new(text).map_err(|error| FormatError::Syntax {
        message: error.info().to_string(),
        line: error.marker().line(),
    })
}

/// Returns false for a document that has no values, or is only an empty scalar.
fn has_content(document: &Leaves) -> bool {
    document
        .all
        .iter()
        .any(|(path, value)| !path.is_empty() || !value.is_empty())
}

struct Reader<I> {
    events: I,
    /// The contents of each YAML node that has an anchor (`&name`), by the anchor's id. An alias
    /// (`*name`) later in the file is expanded from this map.
    anchors: HashMap<usize, Leaves>,
    anchors_bytes: usize,
}

impl<'a, I: Iterator<Item = Event<'a>>> Reader<I> {
    /// Reads the next child of the list or map at `depth`. Returns `None` after its last child.
    fn next_child(&mut self, depth: usize) -> Result<Option<Leaves>, FormatError> {
        let Some(event) = self.events.next() else {
            return Ok(None);
        };
        self.node(event, depth + 1)
    }

    /// Reads the node that starts with `event`. Returns `None` if the event does not start a node,
    /// as at the end of a list or a mapping.
    fn node(&mut self, event: Event<'a>, depth: usize) -> Result<Option<Leaves>, FormatError> {
        if depth > DEPTH_MAX {
            return Err(FormatError::TooDeep(DEPTH_MAX));
        }
        let mut leaves = Leaves::default();
        let anchor = match event {
            Event::Alias { anchor_id, .. } => {
                let anchored = self
                    .anchors
                    .get(&anchor_id)
                    .ok_or(FormatError::RecursiveAlias)?;
                return Ok(Some(anchored.clone()));
            }
            Event::Scalar {
                value,
                style,
                anchor_id,
                ..
            } => {
                let is_null = style.is_plain() && ["~", "null", "Null", "NULL"].contains(&&*value);
                let text = if is_null { String::new() } else { value.into() };
                let empty_path = Vec::new();
                leaves.add(empty_path, text)?;
                anchor_id
            }
            Event::SequenceStart { anchor_id, .. } => {
                let mut position = 0_usize;
                while let Some(item) = self.next_child(depth)? {
                    nest(&mut leaves, &position.to_string(), item)?;
                    position += 1;
                }
                anchor_id
            }
            Event::MappingStart { anchor_id, .. } => {
                leaves = self.mapping(depth)?;
                anchor_id
            }
            _ => return Ok(None),
        };
        if anchor != NO_ANCHOR {
            self.anchors_bytes += leaves.bytes + LEAF_OVERHEAD_BYTES * leaves.all.len();
            self.anchors.insert(anchor, leaves.clone());
        }
        if self.anchors_bytes > ANCHORS_BYTES_MAX {
            Err(FormatError::AnchorsTooLarge)
        } else {
            Ok(Some(leaves))
        }
    }

    /// Reads the members of a map, including those that it merges with `<<`. Source: "Merge Key
    /// Language-Independent Type for YAML Version 1.1".
    fn mapping(&mut self, depth: usize) -> Result<Leaves, FormatError> {
        let mut leaves = Leaves::default();
        let mut names = BTreeSet::new();
        let mut merged_maps = Vec::new();
        while let Some(key) = self.next_child(depth)? {
            let name = match key.all.as_slice() {
                [(path, name)] if path.is_empty() => name.clone(),
                _ => return Err(FormatError::ComplexName),
            };
            if !names.insert(name.clone()) {
                return Err(FormatError::RepeatedName(name));
            }
            let Some(value_start) = self.events.next() else {
                break;
            };
            if name != MERGE_KEY {
                let value = self.node(value_start, depth + 1)?.unwrap_or_default();
                nest(&mut leaves, &name, value)?;
            } else if matches!(value_start, Event::SequenceStart { .. }) {
                // YAML's `<<: [...]` merges several maps into this one. With aliases, a short list
                // can expand to a huge amount of data, so we must limit its total size while we
                // read it. A `Leaves` collection returns an error once it grows too large. So also
                // copy each map into `size_check`, which has no other use.
                let mut size_check = Leaves::default();
                while let Some(map) = self.next_child(depth)? {
                    nest(&mut size_check, "", map.clone())?;
                    merged_maps.push(map);
                }
            } else {
                merged_maps.extend(self.node(value_start, depth + 1)?);
            }
        }
        // A map's own members override merged ones, and an earlier merged map overrides a later
        // one.
        for map in merged_maps {
            add_new_members(&mut leaves, &mut names, map)?;
        }
        Ok(leaves)
    }
}

/// Adds to `leaves` the members of `map` whose names are not in `names` yet, and adds those names.
fn add_new_members(
    leaves: &mut Leaves,
    names: &mut BTreeSet<String>,
    map: Leaves,
) -> Result<(), FormatError> {
    let is_new = |path: &[String]| path.first().is_some_and(|name| !names.contains(name));
    let new_leaves: Vec<_> = map
        .all
        .into_iter()
        .filter(|(path, _)| is_new(path))
        .collect();
    names.extend(
        new_leaves
            .iter()
            .filter_map(|(path, _)| path.first().cloned()),
    );
    for (path, value) in new_leaves {
        leaves.add(path, value)?;
    }
    Ok(())
}

/// Adds the values of `inner` to `leaves`, below `name`.
fn nest(leaves: &mut Leaves, name: &str, inner: Leaves) -> Result<(), FormatError> {
    for (mut path, value) in inner.all {
        path.insert(0, name.to_owned());
        leaves.add(path, value)?;
    }
    Ok(())
}
