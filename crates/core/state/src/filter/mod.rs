//! The `filter=` language. A filter string is compiled to a program over typed fields.
//!
//! `scan` and `parse` read the string, `model` defines the selectors (the paths of a row's fields)
//! and their types, `compile` checks the parsed filter against a model, and `eval` runs the result
//! over a row. The error messages are Consul's, except for those about limits.
//! Source: Consul 2.1 documentation of filtering; recordings health/more, agent/registration;
//! the observed behaviour of the public bexpr 0.1 library.

mod compile;
mod error;
mod eval;
mod groups;
mod model;
mod parse;
mod pattern;
mod scan;

use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

pub use self::error::{
    FILTER_BYTES_MAX, FILTER_DEPTH_MAX, FILTER_REGEX_BYTES_MAX, FILTER_REGEXES_MAX,
    FILTER_STEPS_MAX, FILTER_TESTS_MAX, FilterError,
};
pub(crate) use self::groups::Groups;
use self::model::MODELS;
pub use self::model::{
    CHECK, INSTANCE, MEMBER, Model, NODE, NODE_INFO, NODE_SERVICE, SERVICE_NODE,
};
use self::parse::Expression;
pub use self::pattern::{Budget, Pattern};
use crate::table::compare_by_key;

/// A `filter=` expression that has been parsed and checked against the fields of one row type.
/// Cloning it copies one pointer. Two filters are equal if they have the same text and row type.
#[derive(Clone)]
pub struct Filter(Arc<Inner>);

struct Inner {
    text: String,
    model: &'static Model,
    /// The compiled filter. It is `None` from [`Filter::unload`] until the filter is next used.
    program: Mutex<Option<Arc<compile::Program>>>,
}

impl Filter {
    /// Parses and compiles a filter for the rows of a model.
    ///
    /// # Errors
    /// Fails if the filter is invalid or exceeds a limit. The message for an invalid filter is
    /// Consul's, without the prefix that each endpoint adds.
    pub fn new(text: &str, model: &'static Model) -> Result<Filter, FilterError> {
        let program = Mutex::new(Some(parse_and_compile(text, model)?));
        Ok(Filter(Arc::new(Inner {
            text: text.to_owned(),
            model,
            program,
        })))
    }

    /// Returns the path of each field that the filter tests.
    ///
    /// `maps` names the top-level fields that are maps. For a map, the test `key in map` is about
    /// one entry, so it is reported as the path `map.key`. For a list or a string, `in` tests the
    /// field's contents, so only the field itself is reported.
    pub fn selectors(&self, maps: &[&str]) -> Vec<Vec<String>> {
        // The text has been parsed successfully before, in `Filter::new`.
        let Ok(root) = parse::parse(&self.0.text) else {
            return Vec::new();
        };
        let mut pending = vec![root];
        let mut paths = Vec::new();
        while let Some(expression) = pending.pop() {
            match expression {
                Expression::Or(parts) | Expression::And(parts) => pending.extend(parts),
                Expression::Not(inner) => pending.push(*inner),
                Expression::Test(mut test) => {
                    let is_map = match &test.selector[..] {
                        [name] => maps.contains(&name.as_str()),
                        _ => false,
                    };
                    if is_map && test.operator == parse::Operator::In {
                        test.selector.push(test.value);
                    }
                    paths.push(test.selector);
                }
            }
        }
        paths
    }

    /// Returns the only values that the string field at `path` can have in a matching row, or
    /// `None` if the filter does not restrict the field to a fixed list.
    pub(crate) fn possible_values(&self, path: &[&str]) -> Option<Vec<String>> {
        self.0.compiled_program()?.possible_values(path)
    }

    /// Frees the compiled program, which may be a thousand times larger than the filter's source.
    /// The filter is compiled again when it is next used.
    pub fn unload(&self) {
        *self.0.lock_program() = None;
    }

    /// Returns true if `row` passes the filter. The row must be of the type that the filter was
    /// compiled for. `budget` limits the filtering work of one query, and once it is exceeded, no
    /// row passes.
    pub fn matches(&self, row: &impl Serialize, budget: &Budget) -> bool {
        self.matches_by_depth(|_depth| row, budget)
    }

    /// Works like `matches`, but each comparison in the filter can read a different row. The
    /// callback `row` chooses it by the number of parts in the compared field's path: 1 for
    /// `value`, and 2 for `value.name`.
    ///
    /// ACL binding rules use two rows for a login that lacks a claim, such as `name`:
    ///
    /// | Comparison | Depth | Row | Result |
    /// |---|---|---|---|
    /// | `"name" in value` | 1 | the real claims | false |
    /// | `value.name == ""` | 2 | a copy with empty strings for missing claims | true |
    pub fn matches_by_depth<'a, R: Serialize + 'a>(
        &self,
        row: impl Fn(usize) -> &'a R,
        budget: &Budget,
    ) -> bool {
        let Some(program) = self.0.compiled_program() else {
            return false;
        };
        eval::matches(&program, &row, budget) && !budget.is_exceeded()
    }

    /// What identifies a filter: the name of its row type, and its text.
    fn key(&self) -> (&str, &str) {
        (self.0.model.name, &self.0.text)
    }
}

impl Inner {
    /// Returns the compiled filter, and compiles it again if `Filter::unload` has freed it.
    /// Compiling cannot fail in practice, because the same text has compiled before.
    fn compiled_program(&self) -> Option<Arc<compile::Program>> {
        let mut compiled = self.lock_program();
        if compiled.is_none() {
            *compiled = parse_and_compile(&self.text, self.model).ok();
        }
        compiled.clone()
    }

    fn lock_program(&self) -> MutexGuard<'_, Option<Arc<compile::Program>>> {
        self.program.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn parse_and_compile(
    text: &str,
    model: &'static Model,
) -> Result<Arc<compile::Program>, FilterError> {
    compile::compile(&parse::parse(text)?, model).map(Arc::new)
}

/// A filter is serialised as the name of the row type that it applies to, followed by its text.
impl Serialize for Filter {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.key().serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Filter {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Filter, D::Error> {
        let (name, text) = <(&str, &str)>::deserialize(deserializer)?;
        let model = MODELS.into_iter().find(|model| model.name == name);
        let model = model.ok_or_else(|| D::Error::custom("unknown model of a filter"))?;
        Filter::new(text, model).map_err(D::Error::custom)
    }
}

compare_by_key!(Filter, |filter| filter.key());

impl fmt::Debug for Filter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let unloaded = if self.0.lock_program().is_none() {
            ", unloaded"
        } else {
            ""
        };
        write!(
            f,
            "Filter({}: {:?}{unloaded})",
            self.0.model.name, self.0.text
        )
    }
}
