//! The capture groups of a regular expression's first match in a string.
//!
//! The memory that a match needs is the compiled size times the number of capturing groups. To
//! limit it, an expression with many groups is run once for each batch of groups that is requested.

use std::convert::Infallible;
use std::ops::Range;

use regex::{Regex, RegexBuilder};
use regex_syntax::ast::{self, Ast, GroupKind};
use tribune_sorted::SortedMap;

use super::pattern::{depth_max, source_of, to_filter_error};
use super::{FILTER_REGEX_BYTES_MAX, FilterError};

/// The maximum number of capture groups that are extracted each time a regular expression is run.
/// Larger expressions are run several times, to limit memory use.
const BATCH_GROUPS: usize = 64;

/// The capture groups of one regular expression in one string. Matching is not limited by a
/// `Budget`, so the caller must limit the length of the string.
pub struct Groups<'a> {
    source: String,
    text: &'a str,
    /// The byte ranges of `source` that open each capture group, such as `(` or `(?P<name>`. They
    /// are needed to extract the groups a few at a time, which limits memory use. The list is empty
    /// if there are at most `BATCH_GROUPS` groups, which are extracted all at once.
    openings: Vec<Range<usize>>,
    /// The captures found so far. To limit memory use, one run of the regular expression extracts
    /// only a batch of `BATCH_GROUPS` groups, and the key is the batch's number. Each list holds
    /// the whole match followed by the batch's groups, or is empty if the expression did not match.
    batches: SortedMap<usize, Vec<&'a str>>,
}

impl<'a> Groups<'a> {
    /// Compiles `expression`, in order to extract its capture groups from `text`.
    ///
    /// The memory that a match needs grows with the number of groups, so one run extracts at most
    /// `BATCH_GROUPS` of them. If one run is enough for all groups, it happens here. Otherwise,
    /// `get` runs the expression later for just the groups that are requested.
    ///
    /// # Errors
    /// Fails if the expression is invalid, or too large when compiled.
    pub fn new(expression: &str, text: &'a str) -> Result<Groups<'a>, FilterError> {
        let source = source_of(expression)?;
        let regex = compile(&source, FILTER_REGEX_BYTES_MAX)
            .map_err(|error| to_filter_error(expression, &error))?;
        let mut openings = Vec::new();
        let mut batches = SortedMap::new();
        // `captures_len` counts the whole match as one more group.
        let fits_one_batch = regex.captures_len() <= BATCH_GROUPS + 1;
        if fits_one_batch {
            let only_batch = 0;
            batches.insert(only_batch, captures(&regex, text));
        } else if let Ok(parsed) = ast::parse::Parser::new().parse(&source) {
            // `compile` has just accepted the same source, so the parse above succeeds. The visit
            // cannot fail either, and records where each capture group opens.
            let Ok(()) = ast::visit(
                &parsed,
                OpeningCollector {
                    openings: &mut openings,
                },
            );
        }
        Ok(Groups {
            source,
            text,
            openings,
            batches,
        })
    }

    /// Returns the text of a group, where group 0 is the whole match. The result is empty if the
    /// group does not exist or did not match.
    ///
    /// # Errors
    /// Fails if the expression is too large when compiled, which does not depend on the string.
    pub fn get(&mut self, number: usize) -> Result<&'a str, FilterError> {
        // To limit memory use, each run of the regular expression extracts only one batch of
        // capture groups. Batch 0 has groups 1 to `BATCH_GROUPS`, batch 1 has the next
        // `BATCH_GROUPS` groups, and so on. Group 0, the whole match, is read from batch 0.
        let batch = number.saturating_sub(1) / BATCH_GROUPS;
        let groups_before_batch = batch * BATCH_GROUPS;
        // If the regular expression has many capture groups, `self.openings` lists them, and their
        // text is extracted from the match on demand. With few groups the list is empty, because
        // `Groups::new` has already extracted them all.
        let is_lazy_batch = groups_before_batch < self.openings.len();
        if is_lazy_batch && !self.batches.contains_key(&batch) {
            // `source_for` rewrites the regular expression to capture only this batch. The result
            // can compile to a larger program, because an alternation (`a|b`) without captures is
            // compiled differently. The original has already passed the size limit, so allow a
            // generous margin.
            let regex = compile(&self.source_for(batch), 3 * FILTER_REGEX_BYTES_MAX);
            let regex = regex.map_err(|error| to_filter_error(&self.source, &error))?;
            self.batches.insert(batch, captures(&regex, self.text));
        }
        let found = self
            .batches
            .get(&batch)
            .and_then(|groups| groups.get(number - groups_before_batch));
        Ok(found.copied().unwrap_or_default())
    }

    /// Rewrites the regular expression so that only `BATCH_GROUPS` of its groups capture, starting
    /// at position `batch * BATCH_GROUPS`. All other groups become `(?:...)`. This limits the
    /// memory of a match, which grows with the number of capturing groups.
    fn source_for(&self, batch: usize) -> String {
        let mut source = String::new();
        let mut copied_until = 0;
        for (position, opening) in self.openings.iter().enumerate() {
            if position / BATCH_GROUPS != batch {
                source.push_str(
                    self.source
                        .get(copied_until..opening.start)
                        .unwrap_or_default(),
                );
                source.push_str("(?:");
                copied_until = opening.end;
            }
        }
        source + self.source.get(copied_until..).unwrap_or_default()
    }
}

/// A visitor that collects the byte range that opens each capturing group.
struct OpeningCollector<'a> {
    openings: &'a mut Vec<Range<usize>>,
}

impl ast::Visitor for OpeningCollector<'_> {
    type Err = Infallible;
    type Output = ();

    fn finish(self) -> Result<(), Infallible> {
        Ok(())
    }

    fn visit_pre(&mut self, node: &Ast) -> Result<(), Infallible> {
        let Ast::Group(group) = node else {
            return Ok(());
        };
        let start = group.span.start.offset;
        match &group.kind {
            GroupKind::CaptureIndex(_) => self.openings.push(start..start + "(".len()),
            GroupKind::CaptureName { name, .. } => {
                self.openings.push(start..name.span.end.offset + ">".len());
            }
            GroupKind::NonCapturing(_) => {}
        }
        Ok(())
    }
}

fn compile(source: &str, bytes_max: usize) -> Result<Regex, regex::Error> {
    RegexBuilder::new(source)
        .size_limit(bytes_max)
        .dfa_size_limit(FILTER_REGEX_BYTES_MAX)
        .nest_limit(depth_max())
        .build()
}

/// Returns the whole match followed by each group, or an empty list if there is no match.
fn captures<'a>(regex: &Regex, text: &'a str) -> Vec<&'a str> {
    let Some(found) = regex.captures(text) else {
        return Vec::new();
    };
    found
        .iter()
        .map(|group| group.map_or("", |group| group.as_str()))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batches_find_what_one_run_finds() {
        for count in [0, 1, 32, 33, 100] {
            let part = |number| format!(r"(?P<n{number}>[(a-z](?:-)(\d+))?");
            let expression = String::from_iter((0..count).map(part));
            let text = String::from_iter((0..80).map(|number| format!("x-{number}")));
            let expected = captures(
                &Regex::new(&source_of(&expression).unwrap()).unwrap(),
                &text,
            );
            let mut groups = Groups::new(&expression, &text).unwrap();
            for number in (0..300).chain([usize::MAX]) {
                let wanted = expected.get(number).copied().unwrap_or_default();
                assert_eq!(groups.get(number).unwrap(), wanted, "{number} of {count}");
            }
        }
    }
}
