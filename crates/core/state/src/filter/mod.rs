//! The `filter=` language: text in, a program over typed fields out.
//!
//! `scan` and `parse` read the text, `model` has the selectors and their types, `compile` checks
//! one against the other, and `eval` runs the result over a row. The error texts are
//! Consul's, except the errors about limits.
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

/// A filter that is parsed and checked against a model. A clone is one pointer. Two filters are
/// equal if their texts and models are.
#[derive(Clone)]
pub struct Filter(Arc<Inner>);

struct Inner {
    text: String,
    model: &'static Model,
    /// Absent after [`Filter::unload`], until the next row.
    program: Mutex<Option<Arc<compile::Program>>>,
}

impl Filter {
    /// Reads a filter over rows of a model.
    ///
    /// # Errors
    /// With Consul's text, without the words that an endpoint puts before it.
    pub fn new(text: &str, model: &'static Model) -> Result<Filter, FilterError> {
        let program = Mutex::new(Some(program(text, model)?));
        Ok(Filter(Arc::new(Inner {
            text: text.to_owned(),
            model,
            program,
        })))
    }

    /// The fields that it compares, each as its path. `key in map` counts as `map.key`, for the
    /// maps at the top with these names.
    pub fn selectors(&self, maps: &[&str]) -> Vec<Vec<String>> {
        let mut open = Vec::from_iter(parse::parse(&self.0.text));
        let mut found = Vec::new();
        while let Some(expression) = open.pop() {
            match expression {
                Expression::Or(all) | Expression::And(all) => open.extend(all),
                Expression::Not(inner) => open.push(*inner),
                Expression::Test(mut test) => {
                    let is_map = matches!(&test.selector[..], [name] if maps.contains(&&**name));
                    let is_key = is_map && test.operator == parse::Operator::In;
                    test.selector.extend(is_key.then_some(test.value));
                    found.push(test.selector);
                }
            }
        }
        found
    }

    /// Strings of which the field at this path must be one, if a row is to pass. None if the filter
    /// does not limit the field in this way.
    pub(crate) fn possible_values(&self, path: &[&str]) -> Option<Vec<String>> {
        self.0.loaded()?.possible_values(path)
    }

    /// Frees the memory of the compiled program, which may be a thousand times that of the text,
    /// while the filter is not used. The next row compiles it again.
    pub fn unload(&self) {
        *self.0.program() = None;
    }

    /// True if a row of the filter's model passes it. Once the budget is exceeded, no row does.
    pub fn matches(&self, row: &impl Serialize, budget: &Budget) -> bool {
        self.matches_by_depth(|_| row, budget)
    }

    /// The same, with a row that depends on the number of parts in a selector.
    pub fn matches_by_depth<'a, R: Serialize + 'a>(
        &self,
        row: impl Fn(usize) -> &'a R,
        budget: &Budget,
    ) -> bool {
        let passes = |program: Arc<_>| eval::matches(&program, &row, budget);
        self.0.loaded().is_some_and(passes) && !budget.is_exceeded()
    }

    fn key(&self) -> (&str, &str) {
        (self.0.model.name, &self.0.text)
    }
}

impl Inner {
    /// The program, compiled again if need be. That cannot fail, since it was compiled before.
    fn loaded(&self) -> Option<Arc<compile::Program>> {
        let mut compiled = self.program();
        if compiled.is_none() {
            *compiled = program(&self.text, self.model).ok();
        }
        compiled.clone()
    }

    fn program(&self) -> MutexGuard<'_, Option<Arc<compile::Program>>> {
        self.program.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn program(text: &str, model: &'static Model) -> Result<Arc<compile::Program>, FilterError> {
    compile::compile(&parse::parse(text)?, model).map(Arc::new)
}

/// The name of its model, and its text.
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
        let unloaded = if self.0.program().is_none() {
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
