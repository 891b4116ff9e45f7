//! YAML as a stream of events. So values keep their spelling, and aliases have a limit: a few lines
//! of them can stand for gigabytes.

use std::collections::{BTreeMap, BTreeSet};

use saphyr_parser::{Event, Parser, ScalarStyle};

use super::{Leaves, SEVERAL_DOCUMENTS, libyaml};

const DEPTH_MAX: usize = 64;
/// The most bytes of all values that have an anchor.
const ANCHORS_BYTES_MAX: usize = 32 << 20;

/// A file is accepted if it is YAML 1.2, or if libyaml reads it.
fn events(text: &str) -> Result<Vec<Event<'_>>, String> {
    let strict: Result<_, _> =
        Parser::new_from_str(text).map(|it| it.map(|(event, _)| event)).collect();
    strict.or_else(|error| {
        libyaml::events(text)
            .ok_or_else(|| format!("{} at line {}", error.info(), error.marker().line()))
    })
}

pub(super) fn check(text: &str) -> Result<(), String> {
    events(text).map(drop)
}

pub(super) fn spread(text: &str) -> Result<Leaves, String> {
    let mut reader =
        Reader { events: events(text)?.into_iter(), anchors: BTreeMap::new(), anchors_bytes: 0 };
    let mut documents = Vec::new();
    while let Some(event) = reader.events.next() {
        documents.extend(reader.node(event, 0)?);
        documents.retain(|it: &Leaves| it.all.iter().any(|(path, it)| path.len() + it.len() > 0));
        if documents.len() > 1 {
            return Err(SEVERAL_DOCUMENTS.to_owned());
        }
    }
    Ok(documents.pop().unwrap_or_default())
}

struct Reader<I> {
    events: I,
    anchors: BTreeMap<usize, Leaves>,
    anchors_bytes: usize,
}

impl<'a, I: Iterator<Item = Event<'a>>> Reader<I> {
    fn next(&mut self, depth: usize) -> Result<Option<Leaves>, String> {
        let event = self.events.next().unwrap_or(Event::StreamEnd);
        self.node(event, depth + 1)
    }

    /// The values of the node that begins with an event; none if it begins no node.
    fn node(&mut self, event: Event<'a>, depth: usize) -> Result<Option<Leaves>, String> {
        let mut leaves = Leaves::default();
        let anchor = match event {
            _ if depth > DEPTH_MAX => return Err(format!("it is nested deeper than {DEPTH_MAX}")),
            Event::Alias(anchor) => {
                return Ok(Some(
                    self.anchors.get(&anchor).ok_or("an alias refers to itself")?.clone(),
                ));
            }
            Event::Scalar(text, style, anchor, _) => {
                let is_null =
                    style == ScalarStyle::Plain && ["~", "null", "Null", "NULL"].contains(&&*text);
                leaves.add(Vec::new(), if is_null { String::new() } else { text.into() })?;
                anchor
            }
            Event::SequenceStart(anchor, _) => {
                let mut numbers = 0_usize..;
                while let Some((item, at)) = self.next(depth)?.zip(numbers.next()) {
                    nest(&mut leaves, &at.to_string(), item)?;
                }
                anchor
            }
            Event::MappingStart(anchor, _) => {
                leaves = self.mapping(depth)?;
                anchor
            }
            _ => return Ok(None),
        };
        if anchor > 0 {
            self.anchors_bytes += leaves.bytes + 64 * leaves.all.len();
            self.anchors.insert(anchor, leaves.clone());
        }
        match self.anchors_bytes > ANCHORS_BYTES_MAX {
            true => Err("its anchors have more values than one push allows".to_owned()),
            false => Ok(Some(leaves)),
        }
    }

    /// Source of `<<`: "Merge Key Language-Independent Type for YAML Version 1.1".
    fn mapping(&mut self, depth: usize) -> Result<Leaves, String> {
        let (mut leaves, mut names, mut merged) = (Leaves::default(), BTreeSet::new(), Vec::new());
        while let Some(key) = self.next(depth)? {
            let name = match key.all.as_slice() {
                [(path, name)] if path.is_empty() => name.clone(),
                _ => return Err("a list or a map is used as a name".to_owned()),
            };
            if !names.insert(name.clone()) {
                return Err(format!("the name {name:?} appears twice"));
            }
            let first = self.events.next().unwrap_or(Event::StreamEnd);
            match first {
                Event::SequenceStart(..) if name == "<<" => {
                    let mut all = Leaves::default();
                    while let Some(other) = self.next(depth)? {
                        nest(&mut all, "", other.clone())?;
                        merged.push(other);
                    }
                }
                first if name == "<<" => merged.extend(self.node(first, depth + 1)?),
                first => {
                    nest(&mut leaves, &name, self.node(first, depth + 1)?.unwrap_or_default())?
                }
            }
        }
        // Its own names win, then those of the first map.
        for other in merged {
            let is_new = |path: &[String]| path.first().is_some_and(|name| !names.contains(name));
            let new = Vec::from_iter(other.all.into_iter().filter(|(path, _)| is_new(path)));
            names.extend(new.iter().filter_map(|(path, _)| path.first().cloned()));
            new.into_iter().try_for_each(|(path, value)| leaves.add(path, value))?;
        }
        Ok(leaves)
    }
}

fn nest(leaves: &mut Leaves, name: &str, inner: Leaves) -> Result<(), String> {
    let nested = |(path, value)| leaves.add([vec![name.to_owned()], path].concat(), value);
    inner.all.into_iter().try_for_each(nested)
}
