//! YAML as a stream of events. So values keep their spelling, and aliases have a limit: a few lines
//! of them can stand for gigabytes.

use std::collections::{BTreeSet, HashMap};

use granit_parser::Event;

use super::yaml_syntax::ValidYaml;
use super::{FormatError, Leaves};

const DEPTH_MAX: usize = 64;
/// The most bytes of all values that have an anchor.
const ANCHORS_BYTES_MAX: usize = 32 << 20;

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
        documents.extend(reader.node(event, 0)?);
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

fn has_content(document: &Leaves) -> bool {
    document
        .all
        .iter()
        .any(|(path, value)| !path.is_empty() || !value.is_empty())
}

struct Reader<I> {
    events: I,
    anchors: HashMap<usize, Leaves>,
    anchors_bytes: usize,
}

impl<'a, I: Iterator<Item = Event<'a>>> Reader<I> {
    fn next(&mut self, depth: usize) -> Result<Option<Leaves>, FormatError> {
        let Some(event) = self.events.next() else {
            return Ok(None);
        };
        self.node(event, depth + 1)
    }

    /// The values of the node that begins with an event; none if it begins no node.
    fn node(&mut self, event: Event<'a>, depth: usize) -> Result<Option<Leaves>, FormatError> {
        let mut leaves = Leaves::default();
        let anchor = match event {
            _ if depth > DEPTH_MAX => return Err(FormatError::TooDeep(DEPTH_MAX)),
            Event::Alias { anchor_id, .. } => {
                return Ok(Some(
                    self.anchors
                        .get(&anchor_id)
                        .ok_or(FormatError::RecursiveAlias)?
                        .clone(),
                ));
            }
            Event::Scalar {
                value,
                style,
                anchor_id,
                ..
            } => {
                let is_null = style.is_plain() && ["~", "null", "Null", "NULL"].contains(&&*value);
                leaves.add(
                    Vec::new(),
                    if is_null { String::new() } else { value.into() },
                )?;
                anchor_id
            }
            Event::SequenceStart { anchor_id, .. } => {
                let mut numbers = 0_usize..;
                while let Some((item, at)) = self.next(depth)?.zip(numbers.next()) {
                    nest(&mut leaves, &at.to_string(), item)?;
                }
                anchor_id
            }
            Event::MappingStart { anchor_id, .. } => {
                leaves = self.mapping(depth)?;
                anchor_id
            }
            _ => return Ok(None),
        };
        if anchor > 0 {
            self.anchors_bytes += leaves.bytes + 64 * leaves.all.len();
            self.anchors.insert(anchor, leaves.clone());
        }
        if self.anchors_bytes > ANCHORS_BYTES_MAX {
            Err(FormatError::AnchorsTooLarge)
        } else {
            Ok(Some(leaves))
        }
    }

    /// Source of `<<`: "Merge Key Language-Independent Type for YAML Version 1.1".
    fn mapping(&mut self, depth: usize) -> Result<Leaves, FormatError> {
        let mut leaves = Leaves::default();
        let mut names = BTreeSet::new();
        let mut merged = Vec::new();
        while let Some(key) = self.next(depth)? {
            let name = match key.all.as_slice() {
                [(path, name)] if path.is_empty() => name.clone(),
                _ => return Err(FormatError::ComplexName),
            };
            if !names.insert(name.clone()) {
                return Err(FormatError::RepeatedName(name));
            }
            let Some(first) = self.events.next() else {
                break;
            };
            match first {
                Event::SequenceStart { .. } if name == "<<" => {
                    let mut all = Leaves::default();
                    while let Some(other) = self.next(depth)? {
                        nest(&mut all, "", other.clone())?;
                        merged.push(other);
                    }
                }
                first if name == "<<" => merged.extend(self.node(first, depth + 1)?),
                first => nest(
                    &mut leaves,
                    &name,
                    self.node(first, depth + 1)?.unwrap_or_default(),
                )?,
            }
        }
        // Its own names win, then the first map's names.
        for other in merged {
            let is_new = |path: &[String]| path.first().is_some_and(|name| !names.contains(name));
            let new: Vec<_> = other
                .all
                .into_iter()
                .filter(|(path, _)| is_new(path))
                .collect();
            names.extend(new.iter().filter_map(|(path, _)| path.first().cloned()));
            new.into_iter()
                .try_for_each(|(path, value)| leaves.add(path, value))?;
        }
        Ok(leaves)
    }
}

fn nest(leaves: &mut Leaves, name: &str, inner: Leaves) -> Result<(), FormatError> {
    let nested = |(path, value)| leaves.add([vec![name.to_owned()], path].concat(), value);
    inner.all.into_iter().try_for_each(nested)
}
