//! The path of a value in a body, and Go's names for this path and for the expected type.
//! Invariant: the parser limits the depth of a path, and a long path is truncated in messages.

use super::DecodeError;
use super::parse::shown;

/// The path of a value in a body, kept on the stack while the value is read.
pub(super) enum ValuePath<'p> {
    /// The whole body.
    Body,
    /// A field of the struct whose name is `of`.
    Field {
        within: &'p ValuePath<'p>,
        of: &'static str,
        name: &'static str,
    },
    /// An element of a list.
    Item {
        within: &'p ValuePath<'p>,
        number: usize,
    },
    /// An entry of a map.
    Entry {
        within: &'p ValuePath<'p>,
        key: String,
    },
}

impl ValuePath<'_> {
    /// Formats the path, as in `Checks[1].Header["A"]`.
    pub fn text(&self) -> String {
        let mut whole = String::new();
        for step in self.steps() {
            match step {
                ValuePath::Body => {}
                ValuePath::Field { name, .. } => push_name(&mut whole, name),
                ValuePath::Item { number, .. } => whole.push_str(&format!("[{number}]")),
                ValuePath::Entry { key, .. } => whole.push_str(&format!("[{:?}]", shown(key))),
            }
        }
        shown(&whole)
    }

    /// Builds the error for a value at this path that is not of the type `wanted`. The message
    /// refers to the field as Go does. If Go's form omits a part of the path, the full path
    /// follows.
    pub fn wrong_type(&self, found: String, wanted: &str) -> DecodeError {
        let mut owner = "";
        let mut path = String::new();
        let mut is_aliased = false;
        let mut is_partial = false;
        for step in self.steps() {
            let ValuePath::Field { of, name, .. } = step else {
                is_partial = true;
                continue;
            };
            if ALIASED.contains(of) {
                is_partial |= !path.is_empty();
                owner = "";
                path = "Alias".to_owned();
                is_aliased = true;
            }
            if !is_aliased {
                owner = of;
            }
            push_name(&mut path, name);
        }
        let mut at = match path.as_str() {
            "" => format!("value of type {wanted}"),
            path => format!("struct field {}.{path} of type {wanted}", go_name(owner)),
        };
        if is_partial {
            at.push_str(&format!(" (at {})", self.text()));
        }
        DecodeError::WrongType { found, at }
    }

    /// Returns the fields, list items and map entries that lead from the top of the JSON body to
    /// this value, outermost first.
    fn steps(&self) -> Vec<&Self> {
        let mut steps = Vec::new();
        let mut here = self;
        while let ValuePath::Field { within, .. }
        | ValuePath::Item { within, .. }
        | ValuePath::Entry { within, .. } = here
        {
            steps.push(here);
            here = within;
        }
        steps.reverse();
        steps
    }
}

/// Go decodes these types through an anonymous struct. In its error messages, the path therefore
/// restarts at each of them, with `Alias` as its first step.
///
/// Source: transcripts agent/registration.txt, agent/types.txt.
const ALIASED: [&str; 3] = ["ServiceDefinition", "CheckDefinition", "CheckRegistration"];

/// Maps our type names to the names that Consul's error messages use, where the two differ.
///
/// Source: transcripts agent/registration.txt, agent/types.txt, txn/more.txt.
const GO_NAMES: [(&str, &str); 3] = [
    ("KvOp", "KVTxnOp"),
    ("[]CheckDefinition", "structs.CheckTypes"),
    ("[]TxnOp", "api.TxnOps"),
];

fn push_name(path: &mut String, name: &str) {
    if !path.is_empty() {
        path.push('.');
    }
    path.push_str(name);
}

/// Converts the compiler's name of a type to Go's, such as `[]string` or `map[string]int`. The
/// result is used only in error messages.
pub(super) fn go_type(name: &str) -> String {
    let (head, inner) = match name.split_once('<') {
        Some((head, rest)) => (head, rest.strip_suffix('>').unwrap_or(rest)),
        None => (name, ""),
    };
    let go = match head.rsplit("::").next().unwrap_or(head) {
        "String" => "string".to_owned(),
        "i64" => "int".to_owned(),
        "i32" => "int32".to_owned(),
        "u64" => "uint64".to_owned(),
        "f64" => "float64".to_owned(),
        "Value" => "interface {}".to_owned(),
        "Vec" => format!("[]{}", go_type(inner)),
        "Box" | "Option" => go_type(inner),
        "BTreeMap" | "Map" => {
            let (key, value) = inner.split_once(", ").unwrap_or((inner, ""));
            format!("map[{}]{}", go_type(key), go_type(value))
        }
        other => other.to_owned(),
    };
    go_name(&go).to_owned()
}

fn go_name(ours: &str) -> &str {
    GO_NAMES
        .iter()
        .find(|(rust_name, _)| *rust_name == ours)
        .map_or(ours, |(_, go)| *go)
}
