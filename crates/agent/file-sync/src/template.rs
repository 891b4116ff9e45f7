//! Renders a template over keys and services. A name that is not defined is an error, and so is a
//! template that runs or writes without end.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use minijinja::syntax::SyntaxConfig;
use minijinja::value::{Kwargs, Serde, StringInput, ValueKind};
use minijinja::{
    AutoEscape, Environment, Error, ErrorKind, State, UndefinedBehavior, Value, context, filters,
};
use serde::{Deserialize, Serialize};
use serde_json::{Value as Json, json};
use tribune_client::io_text;

const SOURCE_BYTES_MAX: u64 = 1 << 20;
/// Twice the largest push.
const OUTPUT_BYTES_MAX: usize = 32 << 20;
/// About a second. A line for each of 50,000 instances takes a fifth of it.
const INSTRUCTIONS_MAX: u64 = 10_000_000;
/// Each service needs a connection to the agent, which accepts 200 from one address.
const SERVICES_MAX: usize = 128;

/// A template with its data.
#[derive(Serialize, Deserialize)]
pub(crate) struct Job {
    pub path: PathBuf,
    pub prefix: Option<String>,
    /// None for a value that is not text.
    pub keys: BTreeMap<String, Option<String>>,
    pub services: BTreeMap<String, Json>,
}

/// The output, and the services that the template has asked for. The output is of no use unless
/// the job has all of those.
pub(crate) type Rendered = (Result<Bytes, String>, BTreeSet<String>);

pub(crate) fn render(data: Job) -> Rendered {
    let path = &data.path.clone();
    let used = Arc::new(Mutex::new(BTreeSet::new()));
    let output = read(path).and_then(|source| {
        let (name, mut output) = (path.to_string_lossy(), Output(Vec::new()));
        let keys = Value::from_pairs(
            data.keys.iter().filter_map(|(name, it)| Some((&**name, it.as_deref()?))),
        );
        let rendered = environment(data, used.clone()).and_then(|environment| {
            let template = environment.template_from_named_str(&name, &source)?;
            template.render_captured_to(context! { keys }, &mut output).map(drop)
        });
        match rendered {
            Ok(()) => Ok(output.0.into()),
            Err(error) => Err(match error.kind() {
                ErrorKind::OutOfFuel => {
                    format!("{name} takes too long: is there an infinite loop?")
                }
                ErrorKind::WriteFailure => format!("{name} writes more than 32 MiB"),
                ErrorKind::UndefinedError => {
                    format!("{error}; test an optional name with `is defined`")
                }
                _ => error.to_string(),
            }),
        }
    });
    (output, std::mem::take(&mut used.lock().unwrap_or_else(PoisonError::into_inner)))
}

fn read(path: &Path) -> Result<String, String> {
    let failed = |why: &str| format!("cannot read the template {}: {why}", path.display());
    let mut bytes = Vec::new();
    let read = std::fs::metadata(path).and_then(|found| match found.is_file() {
        true => std::fs::File::open(path)?.take(SOURCE_BYTES_MAX + 1).read_to_end(&mut bytes),
        false => Err(io::Error::other("it is not a regular file")),
    });
    if read.map_err(|error| failed(&io_text(&error)))? as u64 > SOURCE_BYTES_MAX {
        return Err(failed("it is larger than 1 MiB"));
    }
    let source = String::from_utf8(bytes).map_err(|_| failed("save it as UTF-8"))?;
    Ok(source.trim_start_matches('\u{feff}').replace("\r\n", "\n"))
}

fn environment(
    Job { prefix, keys, services, .. }: Job,
    used: Arc<Mutex<BTreeSet<String>>>,
) -> Result<Environment<'static>, Error> {
    let invalid = |why: String| Error::new(ErrorKind::InvalidOperation, why);
    let mut environment = Environment::new();
    let mut syntax = SyntaxConfig::builder();
    syntax.keep_trailing_newline(true).trim_blocks(true).lstrip_blocks(true);
    environment.set_syntax(syntax.build()?);
    environment.set_undefined_behavior(UndefinedBehavior::Strict);
    environment.set_auto_escape_callback(|_| AutoEscape::None);
    environment.set_fuel(Some(INSTRUCTIONS_MAX));
    environment.add_function("key", move |name: String, default: Option<Value>| {
        let Some(prefix) = &prefix else { return Err(invalid("key() needs a prefix".into())) };
        let (found, why) = match keys.get(&name) {
            Some(text) => (text.as_deref().map(Value::from), "is not UTF-8"),
            None => (default, "does not exist"),
        };
        found.ok_or_else(|| invalid(format!("the key \"{prefix}{name}\" {why}")))
    });
    let services: BTreeMap<String, Value> =
        services.into_iter().map(|(name, all)| (name, instances(&all))).collect();
    environment.add_function("service", move |name: String| {
        let mut used = used.lock().unwrap_or_else(PoisonError::into_inner);
        if used.len() >= SERVICES_MAX && !used.contains(&name) {
            return Err(invalid(format!("a template can use at most {SERVICES_MAX} services")));
        }
        let found = services.get(&name).cloned().unwrap_or_else(|| instances(&Json::Null));
        used.insert(name);
        Ok(found)
    });
    environment.add_filter("fromjson", move |text: String| {
        let parsed = serde_json::from_str::<Json>(&text);
        parsed.map(|json| Value::from(Serde(json))).map_err(|error| invalid(error.to_string()))
    });
    // These two would write a misspelled name as null, or as nothing.
    environment.add_filter(
        "tojson",
        |state: &State, value: &Value, indent: Option<Value>, more: Kwargs| {
            require_defined(state, value).and_then(|()| filters::tojson(value, indent, more))
        },
    );
    environment.add_filter(
        "join",
        |state: &mut State,
         value: &Value,
         joiner: Option<StringInput<'_>>,
         attribute: Option<&str>,
         more: Kwargs| {
            require_defined(state, value)?;
            if let Some(path) = attribute.or(more.peek("attribute")?) {
                value
                    .try_iter()?
                    .try_for_each(|item| require_defined(state, &field(item, path)?))?;
            }
            filters::join(state, value, joiner, attribute, more)
        },
    );
    Ok(environment)
}

/// Follows a path such as `meta.zone` or `tags.0`.
fn field(item: Value, path: &str) -> Result<Value, Error> {
    path.split('.').try_fold(item, |value, name| match name.parse() {
        Ok(index) => value.get_item_by_index(index),
        Err(_) => value.get_attr(name),
    })
}

/// Checks the items of lists and maps too.
fn require_defined(state: &State, value: &Value) -> Result<(), Error> {
    let (mut pending, mut fuel) = (vec![value.clone()], INSTRUCTIONS_MAX);
    while let Some(value) = pending.pop() {
        let is_map = match value.kind() {
            ValueKind::Map => true,
            ValueKind::Seq | ValueKind::Iterable => false,
            // This filter accepts the result of an `if` without `else`, and no other.
            ValueKind::Undefined => filters::string(state, &value).map(|_| false)?,
            _ => continue,
        };
        for item in value.try_iter().into_iter().flatten() {
            fuel = fuel.checked_sub(1).ok_or(ErrorKind::OutOfFuel)?;
            pending.push(if is_map { value.get_item(&item)? } else { item });
        }
    }
    Ok(())
}

/// From the answer of the health API.
fn instances(all: &Json) -> Value {
    let instance = |entry: &Json| {
        let field = |path| entry.pointer(path).filter(|it| !it.is_null() && *it != "").cloned();
        Value::from(Serde(json!({
            "id": field("/Service/ID"),
            "node": field("/Node/Node"),
            "address": field("/Service/Address").or_else(|| field("/Node/Address")),
            "port": field("/Service/Port").unwrap_or(json!(0)),
            "tags": field("/Service/Tags").unwrap_or(json!([])),
            "meta": field("/Service/Meta").unwrap_or(json!({})),
            "node_meta": field("/Node/Meta").unwrap_or(json!({})),
        })))
    };
    all.as_array().into_iter().flatten().map(instance).collect()
}

struct Output(Vec<u8>);

impl io::Write for Output {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.0.len() + bytes.len() > OUTPUT_BYTES_MAX {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rendered(source: &str) -> Rendered {
        let file = tempfile::Builder::new().suffix(".html").tempfile().unwrap();
        std::fs::write(&file, source).unwrap();
        let keys = [
            ("db/host".to_owned(), Some("<a>".into())),
            ("j".to_owned(), Some(r#"{"n":[7]}"#.into())),
        ];
        let service = json!({ "Address": "", "Port": 80 });
        let web = json!([{ "Node": { "Address": "10.0.0.1" }, "Service": service }]);
        let (prefix, services) = (Some("app/".to_owned()), [("web".to_owned(), web)].into());
        render(Job { path: file.path().into(), prefix, keys: keys.into(), services })
    }

    #[test]
    fn a_template_has_keys_and_services_whatever_its_line_ends() {
        let source = "{{ key('db/host') }} {{ key('no', 1) }} {{ (keys.j | fromjson).n[0] }}\n\
            {% for s in service('web') + service('db') %}\n\
            {{ s.address }}:{{ s.port }}\n{% endfor %}\n";
        for source in [source.to_owned(), format!("\u{feff}{}", source.replace('\n', "\r\n"))] {
            let (output, used) = rendered(&source);
            assert_eq!(output.unwrap(), "<a> 1 7\n10.0.0.1:80\n");
            assert_eq!(Vec::from_iter(used), ["db", "web"]);
        }
    }

    #[test]
    fn lists_and_maps_are_joined_and_written_as_json() {
        let source = "{{ [1, 2 if false, 3] | join(',') }} \
            {{ service('web') | map(attribute='port') | join }} {{ keys.j | fromjson | tojson }}";
        assert_eq!(rendered(source).0.unwrap(), r#"1,,3 80 {"n": [7]}"#);
    }

    #[test]
    fn a_bad_template_says_what_is_wrong() {
        let forever = "{% for a in range(99999) %}{% for b in range(99999) %}";
        for (source, expected) in [
            ("a\n{% if %}", ":2)"),
            ("{{ key('no') }}", "\"app/no\" does not exist"),
            ("{{ typo }}", "undefined"),
            ("{{ {'a': [keys.typo]} | tojson }}", "undefined"),
            ("{{ ['a', keys.typo] | join(',') }}", "undefined"),
            ("{{ [{'a': 1}] | join(',', attribute='typo') }}", "undefined"),
            ("{% macro m() %}{{ m() }}{% endmacro %}{{ m() }}", "recursion"),
            (&format!("{forever}{{% endfor %}}{{% endfor %}}"), "takes too long"),
            (&format!("{forever}{}{{% endfor %}}{{% endfor %}}", "x".repeat(999)), "32 MiB"),
        ] {
            let error = rendered(source).0.unwrap_err();
            assert!(error.contains(expected), "{source}: {error}");
        }
    }
}
