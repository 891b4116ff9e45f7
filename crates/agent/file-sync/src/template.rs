//! Renders a template from keys and services. Using an undefined name is an error, and so is
//! running too long or writing too much.
//!
//! The services that a template needs are known only once it has run. So `service()` returns an
//! empty list for a service whose data is missing, and records every name that it is asked for. The
//! caller then fetches the missing services, and renders the template again.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use minijinja::syntax::SyntaxConfig;
use minijinja::value::Serde;
use minijinja::{AutoEscape, Environment, Error, ErrorKind, Value, context};
use serde::{Deserialize, Serialize};
use serde_json::{Value as Json, json};
use tribune_client::io_text;

use crate::undefined_names;

const BYTE_ORDER_MARK: char = '\u{feff}';
const SOURCE_BYTES_MAX: u64 = 1 << 20;
/// The size limit for a template's output. It leaves ample room for a template that prints all
/// values of the largest bulk write to the KV store, which is 16 MiB.
const OUTPUT_BYTES_MAX: usize = 32 << 20;
/// The maximum number of instructions that a template may execute. Executing that many takes about
/// a second. Writing one line for each of 50,000 instances uses a fifth of the limit.
const INSTRUCTIONS_MAX: u64 = 10_000_000;
/// The most services that one template may use. Each needs a connection to the agent, which accepts
/// 200 from one address.
const SERVICES_MAX: usize = 128;

/// Everything that is needed to render one template: the path of the template file, and the KV keys
/// and service instances that the template can read.
#[derive(Serialize, Deserialize)]
pub(crate) struct Job {
    pub path: PathBuf,
    pub prefix: Option<String>,
    /// The value of each key, or `None` if it is not valid UTF-8.
    pub keys: BTreeMap<String, Option<String>>,
    /// The response of the health API for each service, by name.
    pub services: HashMap<String, Json>,
}

/// A template's output, and the names of the services that the template asked for. The output must
/// be discarded if one of those services was missing from the `Job`.
pub(crate) type Rendered = (Result<Bytes, String>, BTreeSet<String>);

/// The names that a template has passed to `service()` so far.
type UsedServices = Arc<Mutex<BTreeSet<String>>>;

pub(crate) fn render(job: Job) -> Rendered {
    let used_services = Arc::new(Mutex::new(BTreeSet::new()));
    let output = render_file(job, used_services.clone());
    let mut names = used_services.lock().unwrap_or_else(PoisonError::into_inner);
    (output, std::mem::take(&mut names))
}

/// Renders the job's template, and adds the services that it asks for to `used_services`.
fn render_file(job: Job, used_services: UsedServices) -> Result<Bytes, String> {
    let source = read_source(&job.path)?;
    let name = job.path.to_string_lossy().into_owned();
    let mut output = Output(Vec::new());
    let keys = Value::from_pairs(
        job.keys
            .iter()
            .filter_map(|(name, value)| Some((&**name, value.as_deref()?))),
    );
    let rendered = environment(job, used_services).and_then(|environment| {
        let template = environment.template_from_named_str(&name, &source)?;
        template
            .render_captured_to(context! { keys }, &mut output)
            .map(drop)
    });
    rendered.map_err(|error| describe_error(&error, &name))?;
    Ok(output.0.into())
}

fn describe_error(error: &Error, name: &str) -> String {
    match error.kind() {
        ErrorKind::OutOfFuel => format!("{name} takes too long: is there an infinite loop?"),
        ErrorKind::WriteFailure => format!("{name} writes more than 32 MiB"),
        ErrorKind::UndefinedError => format!("{error}; test an optional name with `is defined`"),
        _ => error.to_string(),
    }
}

/// Reads a template file, without a byte order mark and with Unix line ends.
fn read_source(path: &Path) -> Result<String, String> {
    let failed = |reason: &str| format!("cannot read the template {}: {reason}", path.display());
    let mut bytes = Vec::new();
    let bytes_read = std::fs::metadata(path).and_then(|metadata| {
        if metadata.is_file() {
            std::fs::File::open(path)?
                .take(SOURCE_BYTES_MAX + 1)
                .read_to_end(&mut bytes)
        } else {
            Err(io::Error::other("it is not a regular file"))
        }
    });
    let size = bytes_read.map_err(|error| failed(&io_text(&error)))?;
    if size as u64 > SOURCE_BYTES_MAX {
        return Err(failed("it is larger than 1 MiB"));
    }
    let source = String::from_utf8(bytes).map_err(|_| failed("save it as UTF-8"))?;
    Ok(source
        .trim_start_matches(BYTE_ORDER_MARK)
        .replace("\r\n", "\n"))
}

/// Sets up the template engine, with the functions `key` and `service` and the filter `fromjson`.
fn environment(job: Job, used_services: UsedServices) -> Result<Environment<'static>, Error> {
    let Job {
        prefix,
        keys,
        services,
        ..
    } = job;
    let mut environment = Environment::new();
    let mut syntax = SyntaxConfig::builder();
    syntax
        .keep_trailing_newline(true)
        .trim_blocks(true)
        .lstrip_blocks(true);
    environment.set_syntax(syntax.build()?);
    environment.set_auto_escape_callback(|_| AutoEscape::None);
    environment.set_fuel(Some(INSTRUCTIONS_MAX));
    undefined_names::refuse(&mut environment);

    environment.add_function("key", move |name: String, default: Option<Value>| {
        let Some(prefix) = &prefix else {
            return Err(invalid("key() needs a prefix".into()));
        };
        match keys.get(&name) {
            Some(Some(text)) => Ok(Value::from(text.as_str())),
            Some(None) => Err(invalid(format!("the key \"{prefix}{name}\" is not UTF-8"))),
            None => {
                default.ok_or_else(|| invalid(format!("the key \"{prefix}{name}\" does not exist")))
            }
        }
    });

    let services: HashMap<String, Value> = services
        .into_iter()
        .map(|(name, response)| (name, instances(&response)))
        .collect();
    environment.add_function("service", move |name: String| {
        let mut used = used_services.lock().unwrap_or_else(PoisonError::into_inner);
        if used.len() >= SERVICES_MAX && !used.contains(&name) {
            return Err(invalid(format!(
                "a template can use at most {SERVICES_MAX} services"
            )));
        }
        // A service that has not been fetched yet appears as an empty list.
        let found = services
            .get(&name)
            .cloned()
            .unwrap_or_else(|| instances(&Json::Null));
        used.insert(name);
        Ok(found)
    });

    environment.add_filter("fromjson", move |text: String| {
        let parsed = serde_json::from_slice::<Json>(text.as_bytes());
        parsed
            .map(|json| Value::from(Serde(json)))
            .map_err(|error| invalid(error.to_string()))
    });
    Ok(environment)
}

fn invalid(message: String) -> Error {
    Error::new(ErrorKind::InvalidOperation, message)
}

/// Converts a response of the health API to the list that `service()` returns in a template.
fn instances(response: &Json) -> Value {
    response
        .as_array()
        .into_iter()
        .flatten()
        .map(instance)
        .collect()
}

fn instance(entry: &Json) -> Value {
    let field = |path| non_empty_field(entry, path);
    Value::from(Serde(json!({
        "id": field("/Service/ID"),
        "node": field("/Node/Node"),
        "address": field("/Service/Address").or_else(|| field("/Node/Address")),
        "port": field("/Service/Port").unwrap_or(json!(0)),
        "tags": field("/Service/Tags").unwrap_or(json!([])),
        "meta": field("/Service/Meta").unwrap_or(json!({})),
        "node_meta": field("/Node/Meta").unwrap_or(json!({})),
    })))
}

fn non_empty_field(entry: &Json, path: &str) -> Option<Json> {
    entry
        .pointer(path)
        .filter(|value| !value.is_null() && *value != "")
        .cloned()
}

/// A buffer for a template's output, which fails once it would exceed `OUTPUT_BYTES_MAX`.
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
        let prefix = Some("app/".to_owned());
        let services = [("web".to_owned(), web)].into();
        render(Job {
            path: file.path().into(),
            prefix,
            keys: keys.into(),
            services,
        })
    }

    #[test]
    fn a_template_has_keys_and_services_whatever_its_line_ends() {
        let source = "{{ key('db/host') }} {{ key('no', 1) }} {{ (keys.j | fromjson).n[0] }}\n\
            {% for s in service('web') + service('db') %}\n\
            {{ s.address }}:{{ s.port }}\n{% endfor %}\n";
        for source in [
            source.to_owned(),
            format!("\u{feff}{}", source.replace('\n', "\r\n")),
        ] {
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
    fn no_filter_or_test_accepts_an_undefined_name() {
        let tests = "eq(1) equalto(1) ne(1) lt(1) ge(1) in([1]) odd \
            lower divisibleby(2) startingwith('a')";
        let filters = "length int float bool list first last reverse items urlencode pprint \
            trim upper round format escape batch(2) zip([1]) chain([1]) attr('a')";
        let of_items = "join(attribute='typo') join(',','typo') sum(attribute='typo') sum('typo') \
            sort(attribute='typo') sort(attribute='port,typo') unique(attribute='typo') \
            min(attribute='typo') max(attribute='typo.a') groupby('typo') selectattr('typo') \
            rejectattr('typo','eq',1) selectattr('port','eq',typo) sort(reverse=typo) join(typo)";
        let of_mapped = "list join sum sort unique max select reject('eq',1) pprint string";
        let others = [
            "1 is eq(typo)",
            "1 is in([typo])",
            "'%s' | format(typo)",
            "[1] | zip(typo)",
        ];
        let all = |start: &str, ends: &str| {
            ends.split(' ')
                .map(|end| format!("{start} {end}"))
                .collect::<Vec<_>>()
        };
        let expressions = [
            all("keys.typo is", tests),
            all("keys.typo |", filters),
            all("service('web') |", of_items),
            all("service('web') | map(attribute='typo') |", of_mapped),
            others.map(str::to_owned).into(),
        ];
        for expression in expressions.concat() {
            let error = rendered(&format!("{{{{ {expression} }}}}"))
                .0
                .expect_err(&expression);
            assert!(error.contains("undefined value"), "{expression}: {error}");
        }
    }

    #[test]
    fn an_optional_name_can_be_tested_or_given_a_default() {
        for (expression, expected) in [
            ("keys.no | default('a') | upper", "A"),
            ("1 if keys.no is undefined and keys.j is string", "1"),
            ("('a' if false) | trim", ""),
            (
                "web | selectattr('meta.a', 'defined') | selectattr('meta.a', 'eq', 1) | length",
                "0",
            ),
            (
                "web | map(attribute='meta.a') | select('defined') | list",
                "[]",
            ),
            ("web | map(attribute='meta.a') | select | list", "[]"),
            ("web | selectattr('meta.version', 'eq', 'v2') | length", "0"),
            (
                "web | rejectattr('meta.canary') | sort(attribute='meta.rank') | length",
                "1",
            ),
            ("{'a': 1} | items | map(attribute=0) | join", "a"),
            ("web | groupby('port') | map(attribute=0) | join", "80"),
            ("1 if keys.no is sameas true else 2", "2"),
            ("[{'a': 1}] | rejectattr('disabled') | length", "1"),
            (
                "[{'a': 1}, {'rank': 1}] | sort(attribute='rank') | length",
                "2",
            ),
            ("1 if keys.no is string or keys.no is mapping else 2", "2"),
            (
                "web | map(attribute='meta.a') | map('default', 1) | sum",
                "1",
            ),
            ("[1, keys.no] | max + [2, keys.no] | sum", "3"),
            ("'a' if 1 in [keys.no, 1]", "a"),
            ("web | map(attribute='meta.a') | first | default(2)", "2"),
            ("web | map(attribute='meta.a', default=3) | join", "3"),
            (
                "web | groupby('meta.a', default='b') | map('first') | join",
                "b",
            ),
            (
                "web | sort(attribute='address, port', reverse=true) | join(attribute='port')",
                "80",
            ),
        ] {
            let source = format!("{{% set web = service('web') %}}{{{{ {expression} }}}}");
            assert_eq!(rendered(&source).0, Ok(expected.into()), "{expression}");
        }
    }

    #[test]
    fn a_bad_template_says_what_is_wrong() {
        for (source, expected) in [
            ("a\n{% if %}", ":2)"),
            ("{{ key('no') }}", "\"app/no\" does not exist"),
            ("{{ typo }}", "undefined"),
            ("{{ {'a': [keys.typo]} | tojson }}", "undefined"),
            ("{{ ['a', keys.typo] | join(',') }}", "undefined"),
            (
                "{{ [{'a': 1}] | join(',', attribute='typo') }}",
                "undefined",
            ),
            (
                "{% set n = namespace() %}{% set n.x = n %}{{ n }}",
                "nested too deeply",
            ),
            (
                "{% macro m() %}{{ m() }}{% endmacro %}{{ m() }}",
                "recursion",
            ),
        ] {
            assert_refused(source, expected);
        }
    }

    #[test]
    #[ignore = "a load test: needs ten seconds in a debug build"]
    fn an_endless_template_is_stopped() {
        let forever = "{% for a in range(99999) %}{% for b in range(99999) %}";
        for (source, expected) in [
            (
                &*format!("{forever}{{% endfor %}}{{% endfor %}}"),
                "takes too long",
            ),
            (
                "{% for a in range(9999) %}{{ range(99999) | sum }}{% endfor %}",
                "takes too long",
            ),
            (
                &format!("{forever}{}{{% endfor %}}{{% endfor %}}", "x".repeat(999)),
                "32 MiB",
            ),
        ] {
            assert_refused(source, expected);
        }
    }

    fn assert_refused(source: &str, expected: &str) {
        let error = rendered(source).0.unwrap_err();
        assert!(error.contains(expected), "{source}: {error}");
    }
}
