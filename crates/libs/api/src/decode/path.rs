//! Describes where a value is in a JSON body, for the error messages of the decoder.
//!
//! Consul is written in Go, and its errors name fields and types as Go's JSON decoder does. This
//! file produces the same names, such as `struct field KVTxnOp.Flags of type uint64`.
//!
//! Invariant: the parser limits the depth of a path, and a long path is truncated in messages.

use super::DecodeError;
use super::parse::shown as truncated;

/// The path of a value in a body, kept on the stack while the value is read. In each variant,
/// `within` is the path of the enclosing value.
pub(super) enum ValuePath<'p> {
    /// The whole body.
    Body,
    /// A field of a struct. `of` is the name of the struct, and `name` is the name of the field.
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

/// A field as Go's error messages refer to it.
#[derive(Default)]
struct GoField {
    /// The name of the innermost struct that contains the field, for use in an error message.
    ///
    /// The message must match the one that Consul gets from Go's JSON decoder. Consul decodes the
    /// types in `ALIASED` through an anonymous struct, so this name is empty for any field that is
    /// nested in one of those types.
    struct_name: &'static str,
    /// The names of the fields that lead to the value, joined with dots.
    path: String,
    /// True if the field `path` leaves out some steps, such as a list index or a map key. It does
    /// so to match Consul's error messages. The error message then also gives the exact location of
    /// the invalid value, as in `(at Checks[1].Name)`.
    omits_steps: bool,
}

impl ValuePath<'_> {
    /// Formats the path, as in `Checks[1].Header["A"]`.
    pub fn text(&self) -> String {
        let mut text = String::new();
        for step in self.steps() {
            match step {
                ValuePath::Body => {}
                ValuePath::Field { name, .. } => push_name(&mut text, name),
                ValuePath::Item { number, .. } => text.push_str(&format!("[{number}]")),
                ValuePath::Entry { key, .. } => text.push_str(&format!("[{:?}]", truncated(key))),
            }
        }
        truncated(&text)
    }

    /// Builds the error for a value at this path that is not of the type `wanted`. The message
    /// names the field as Go's JSON decoder does, which leaves out details such as list indexes. If
    /// anything is left out, the full path is appended, as in `(at Checks[1].Name)`.
    pub fn wrong_type(&self, found: String, wanted: &str) -> DecodeError {
        let GoField {
            struct_name,
            path,
            omits_steps,
        } = self.go_field();
        let mut at = if path.is_empty() {
            format!("value of type {wanted}")
        } else {
            format!(
                "struct field {}.{path} of type {wanted}",
                go_name(struct_name)
            )
        };
        if omits_steps {
            at.push_str(&format!(" (at {})", self.text()));
        }
        DecodeError::WrongType { found, at }
    }

    /// Converts this path to the form in which Consul's JSON errors name a field. That form has
    /// only field names, so `Checks[1].Name` becomes `Checks.Name`.
    ///
    /// For a field within one of the structs in `ALIASED`, Consul's errors show no struct name, and
    /// start the path with the word `Alias`, as in `.Alias.Port`. The result imitates that, so that
    /// Tribune's messages match.
    fn go_field(&self) -> GoField {
        let mut field = GoField::default();
        let mut is_inside_alias = false;
        for step in self.steps() {
            let ValuePath::Field { of, name, .. } = step else {
                field.omits_steps = true;
                continue;
            };
            if ALIASED.contains(of) {
                field.omits_steps |= !field.path.is_empty();
                field.struct_name = "";
                field.path = "Alias".to_owned();
                is_inside_alias = true;
            }
            if !is_inside_alias {
                field.struct_name = of;
            }
            push_name(&mut field.path, name);
        }
        field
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

/// The types whose fields Consul's JSON errors name in a special way. Such an error shows no struct
/// name and none of the enclosing fields, and puts the word `Alias` before the field, as in
/// `.Alias.Port`. Tribune's errors imitate that.
///
/// Source: Consul's behaviour, as recorded in transcripts agent/registration.txt, agent/types.txt.
const ALIASED: [&str; 3] = ["ServiceDefinition", "CheckDefinition", "CheckRegistration"];

/// Maps our type names to the names that Consul's error messages use, where the two differ.
///
/// Source: Consul's behaviour, as recorded in transcripts agent/registration.txt, agent/types.txt,
/// txn/more.txt.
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
