//! The errors of the filter language, and the limits on the size and cost of a filter.

/// Why a filter was refused. The messages are Consul's, except for our own limits.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FilterError {
    /// A mistake in the syntax, a selector, an operator or a value.
    #[error("{0}")]
    Invalid(String),
    /// An invalid regular expression.
    #[error("Failed to compile regular expression {expression:?}: {why}")]
    Regex {
        expression: String,
        /// The description of what is wrong with the expression.
        why: String,
    },
    /// Evaluating the filter over the rows of a read takes more than `FILTER_STEPS_MAX` steps.
    #[error(
        "read takes more than {FILTER_STEPS_MAX} steps: ask for fewer rows or tags, \
         or use simpler regular expressions"
    )]
    TooCostly,
    /// The filter exceeds a limit.
    #[error("filter has more than {limit} {what}")]
    Limit {
        /// The name of the quantity that is limited, such as `bytes` or `tests`.
        what: &'static str,
        limit: usize,
    },
}

/// The maximum length of a filter, in bytes.
pub const FILTER_BYTES_MAX: usize = 16 * 1024;

/// The maximum nesting of parentheses and `not`. It bounds the recursion of parsing and evaluation.
pub const FILTER_DEPTH_MAX: usize = 64;

/// The maximum number of comparisons in one filter, because each of them costs time for every row.
pub const FILTER_TESTS_MAX: usize = 512;

/// The maximum size of one compiled regular expression.
pub const FILTER_REGEX_BYTES_MAX: usize = 256 * 1024;

/// The maximum number of regular expressions in one filter.
pub const FILTER_REGEXES_MAX: usize = 32;

/// The maximum number of steps that a filter may take in one read. A step reads one field or tag,
/// or matches one element of a regular expression against one byte. The slowest steps take 120 ns,
/// so a read takes at most two seconds. That is enough to run `Name matches "^web-.*$"` over
/// 100,000 rows.
pub const FILTER_STEPS_MAX: u64 = 16 << 20;
