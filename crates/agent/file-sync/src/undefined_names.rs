//! Makes an undefined name an error wherever a template uses it. Even in minijinja's strict mode,
//! all tests and many filters accept one, so a misspelled name would render a wrong file.
//!
//! `refuse` replaces the built-in filters and tests with wrappers. Each wrapper runs
//! `checked_arguments`, with the `Check` that suits its filter or test, and then calls the
//! original.
//!
//! Two uses stay allowed: testing whether a name is defined or has a type, and selecting or sorting
//! items by an attribute that some of them lack, such as a key of `meta`.

use std::sync::Arc;

use minijinja::value::{Kwargs, Rest, ValueKind, ValueOrKwargs, from_args};
use minijinja::{
    Environment, Error, ErrorKind, State, UndefinedBehavior, Value, escape_formatter, filters,
};

/// How deeply nested lists and maps are searched for undefined values. Deeper nesting is an error,
/// because the value probably contains itself. Data from `fromjson` stays far below this, with at
/// most 128 levels.
const NESTING_MAX: usize = 1000;

/// Where to look for undefined values in the arguments of a Jinja filter or test, such as `sort` or
/// `is even`.
#[derive(Clone, Copy)]
enum Check {
    /// Check only the arguments themselves, and not the items inside a list or map. That is enough
    /// for a filter such as `first`, which merely passes an item on. If that item is undefined, the
    /// template still fails when it uses the result.
    Arguments,
    /// Check the arguments, and also the items inside any list or map among them. This is for
    /// filters that compare the items or turn them into text, such as `tojson`.
    Items,
    /// Check every item of the list that the template passes to the filter. If the template also
    /// names an attribute, as in `join(",", "port")`, every item must have that attribute. This is
    /// for the filter `join`, which puts all of those values into its output.
    AttributeOfEach(AttributePosition),
    /// Rendering fails if the list has items, but none with the attribute that the template names,
    /// because that name is probably a typo. Passing `default=` turns this check off. This is for
    /// filters such as `sort(attribute="port")`, where some items may lack the attribute.
    AttributeOfAny(AttributePosition),
    /// Allows a template to name an attribute that no item of the list has. That is normal for
    /// filters such as `selectattr("zone")`.
    ///
    /// If the items are service instances, an unknown attribute is still an error. Their fields are
    /// fixed, so the name must be a typo.
    OptionalAttribute(AttributePosition),
}

/// Some Jinja filters take the name of an attribute to read from each item of a list, as in
/// `groupby("zone")`. This is the position of that name among the filter's arguments. It is `None`
/// if the filter accepts the name only by keyword, as in `sort(attribute="zone")`.
type AttributePosition = Option<usize>;

const KEYWORD_ONLY: AttributePosition = None;
/// The position of `"zone"` in the filter call `groupby("zone")`. It is 1, because the value that
/// is piped into the filter counts as argument 0.
const FIRST_ARGUMENT: AttributePosition = Some(1);
const SECOND_ARGUMENT: AttributePosition = Some(2);

/// Jinja's built-in filters, in groups of space-separated names. Each group's `Check` says where to
/// look for undefined values in the filter's arguments.
const FILTERS: [(&str, Check); 5] = [
    (
        "abs attr batch bool capitalize chain count first float indent int items last length \
         lines list lower reject reverse round safe select slice split title trim upper zip",
        Check::Arguments,
    ),
    (
        "dictsort pprint replace string tojson urlencode",
        Check::Items,
    ),
    ("max min sort unique", Check::AttributeOfAny(KEYWORD_ONLY)),
    ("groupby sum", Check::AttributeOfAny(FIRST_ARGUMENT)),
    (
        "rejectattr selectattr",
        Check::OptionalAttribute(FIRST_ARGUMENT),
    ),
];

/// Jinja's built-in tests, such as `even` in `x is even`, in groups of space-separated names. Each
/// group's `Check` says where to look for undefined values in the test's arguments.
const TESTS: [(&str, Check); 2] = [
    (
        "divisibleby endingwith even lower odd startingwith upper",
        Check::Arguments,
    ),
    (
        "== != < <= > >= eq equalto ge greaterthan gt in le lessthan lt ne",
        Check::Items,
    ),
];

/// Wraps minijinja's built-in filters and tests, so that they fail if an argument is undefined.
pub(crate) fn refuse(environment: &mut Environment<'static>) {
    environment.set_undefined_behavior(UndefinedBehavior::Strict);
    environment.set_formatter(|out, state, value| {
        require_deeply_defined(state, value)?;
        escape_formatter(out, state, value)
    });
    // minijinja does not export all of its filters and tests as functions. So keep a copy of the
    // environment that still has the originals, for the wrappers to call them by name.
    let built_in = Arc::new(environment.clone());
    wrap_filters(environment, &built_in);
    wrap_tests(environment, &built_in);
    wrap_stateful_filters(environment);
}

fn wrap_filters(environment: &mut Environment<'static>, built_in: &Arc<Environment<'static>>) {
    for (name, check) in names(&FILTERS) {
        let built_in = built_in.clone();
        environment.add_filter(
            name,
            move |state: &State, arguments: Rest<ValueOrKwargs>| {
                let arguments = checked_arguments(state, check, arguments)?;
                run_in(&built_in, state, |fresh_state| {
                    fresh_state.apply_filter(name, &arguments)
                })
            },
        );
    }
}

fn wrap_tests(environment: &mut Environment<'static>, built_in: &Arc<Environment<'static>>) {
    for (name, check) in names(&TESTS) {
        let built_in = built_in.clone();
        environment.add_test(
            name,
            move |state: &State, arguments: Rest<ValueOrKwargs>| {
                let arguments = checked_arguments(state, check, arguments)?;
                run_in(&built_in, state, |fresh_state| {
                    fresh_state.perform_test(name, &arguments)
                })
            },
        );
    }
}

/// Replaces the Jinja filters `map`, `join`, `format` and `escape` with versions that fail on
/// undefined arguments.
///
/// `wrap_filters` does the same for the other filters, but runs them with a fresh minijinja
/// `State`. These four need the `State` of the template that is being rendered, because they call
/// other filters or escape text.
fn wrap_stateful_filters(environment: &mut Environment<'static>) {
    for (name, check, filter) in [
        (
            "map",
            Check::OptionalAttribute(KEYWORD_ONLY),
            Value::from_function(filters::map),
        ),
        (
            "join",
            Check::AttributeOfEach(SECOND_ARGUMENT),
            Value::from_function(filters::join),
        ),
        (
            "format",
            Check::Items,
            Value::from_function(filters::format),
        ),
        (
            "escape",
            Check::Items,
            Value::from_function(filters::escape),
        ),
        ("e", Check::Items, Value::from_function(filters::escape)),
    ] {
        environment.add_filter(
            name,
            move |state: &mut State, arguments: Rest<ValueOrKwargs>| {
                let arguments = checked_arguments(state, check, arguments)?;
                filter.call(state, &arguments)
            },
        );
    }
}

fn names(table: &[(&'static str, Check)]) -> impl Iterator<Item = (&'static str, Check)> {
    table
        .iter()
        .flat_map(|&(names, check)| names.split(' ').map(move |name| (name, check)))
}

/// Lets the closure `work` call one of minijinja's original filters or tests. The template's own
/// `state` would find our wrapper of the same name instead, so `work` gets a new state from
/// `environment`, which still has the originals.
///
/// The fuel that `work` uses (minijinja's count of instructions) is charged to `state`, so that the
/// template's limit still applies.
fn run_in<T>(
    environment: &Environment<'static>,
    state: &State,
    work: impl FnOnce(&mut State) -> Result<T, Error>,
) -> Result<T, Error> {
    let mut fresh_state = environment.empty_state();
    let result = work(&mut fresh_state)?;
    let fuel_used = fresh_state
        .fuel_levels()
        .map_or(0, |(consumed, _)| consumed);
    state.consume_fuel(fuel_used)?;
    Ok(result)
}

/// Checks the arguments of a Jinja filter or test for undefined values, and returns the arguments
/// if there are none.
fn checked_arguments(
    state: &State,
    check: Check,
    arguments: Rest<ValueOrKwargs>,
) -> Result<Vec<Value>, Error> {
    let arguments = arguments.into_values();
    let (positional, named): (&[Value], Kwargs) = from_args(&arguments)?;
    for value in positional {
        require_defined(state, value)?;
    }
    for name in named.args() {
        require_defined(state, &named.peek::<Value>(name)?)?;
    }

    // The items of the piped value, such as `servers` in `servers | sort`. There are none if that
    // value is not iterable.
    let items = || {
        positional
            .first()
            .and_then(|list| list.try_iter().ok())
            .into_iter()
            .flatten()
    };
    let paths = |position| attribute_paths(positional, &named, position);
    match check {
        Check::Arguments => {}
        Check::Items => {
            for value in &arguments {
                require_deeply_defined(state, value)?;
            }
        }
        // With `default=`, as the filters `groupby` and `map` allow, an item may lack the
        // attribute.
        Check::AttributeOfEach(_) | Check::AttributeOfAny(_) | Check::OptionalAttribute(_)
            if named.has("default") => {}
        Check::AttributeOfEach(position) => {
            let path = paths(position)?;
            for item in items() {
                state.consume_fuel(1)?;
                require_deeply_defined(state, &field(&item, &path)?)?;
            }
        }
        Check::AttributeOfAny(position) => require_in_any(state, items, &paths(position)?)?,
        Check::OptionalAttribute(position) => {
            // All service instances have the same fields, so looking at the first one is enough.
            let first_instance = || items().take(1).filter(is_instance);
            require_in_any(state, first_instance, &paths(position)?)?;
        }
    }
    Ok(arguments)
}

/// Returns a filter's argument that names attributes, such as `meta.zone,port` in
/// `sort(attribute="meta.zone,port")`. A number is converted to a string. The string is empty if
/// the template has not passed the argument.
fn attribute_paths(
    positional: &[Value],
    named: &Kwargs,
    position: AttributePosition,
) -> Result<String, Error> {
    let by_position = position.and_then(|position| positional.get(position).cloned());
    let by_keyword: Option<Value> = named.peek("attribute")?;
    match by_position.or(by_keyword) {
        Some(attribute) if !attribute.is_none() => Ok(attribute.to_string()),
        _ => Ok(String::new()),
    }
}

/// Catches misspelled attribute names in a template. Each attribute in `paths` must exist on at
/// least one of `items`, or this returns an error. An empty list of items always passes.
///
/// `paths` is a comma-separated list of attribute paths. Only the first part of each is checked,
/// such as `meta` in `meta.zone`.
fn require_in_any<I: Iterator<Item = Value>>(
    state: &State,
    items: impl Fn() -> I,
    paths: &str,
) -> Result<(), Error> {
    let names = paths.split(',').filter_map(|path| path.split('.').next());
    for name in names.filter(|name| !name.is_empty()) {
        // Search for an item that has the attribute `name`. If there is none, `last_value` ends up
        // undefined, and `require_defined` below returns an error.
        let mut last_value = None;
        for item in items() {
            state.consume_fuel(1)?;
            let value = field(&item, name).unwrap_or_default();
            let is_defined = !value.is_undefined();
            last_value = Some(value);
            if is_defined {
                break;
            }
        }
        if let Some(value) = &last_value {
            require_defined(state, value)?;
        }
    }
    Ok(())
}

/// Recognises an instance returned by `service()`, by the fields that every instance has.
fn is_instance(item: &Value) -> bool {
    let has = |name| item.get_attr(name).is_ok_and(|value| !value.is_undefined());
    ["node", "address", "port", "tags", "meta"]
        .into_iter()
        .all(has)
}

/// Follows a path such as `meta.zone` or `tags.0`. An empty path yields the item itself.
fn field(item: &Value, path: &str) -> Result<Value, Error> {
    let mut names = path.trim().split('.').filter(|name| !name.is_empty());
    names.try_fold(item.clone(), |value, name| match name.parse() {
        Ok(index) => value.get_item_by_index(index),
        Err(_) => value.get_attr(name),
    })
}

/// Fails if `value` is undefined.
fn require_defined(state: &State, value: &Value) -> Result<(), Error> {
    // In Jinja, `x if condition` is undefined when the condition is false, and that is not a
    // mistake. minijinja's `string` filter allows this case and rejects all other undefined values,
    // so let it decide.
    if value.is_undefined() {
        filters::string(state, value).map(drop)
    } else {
        Ok(())
    }
}

/// Returns an error if `value` is undefined, or if it is a list or map that contains an undefined
/// value at any depth.
fn require_deeply_defined(state: &State, value: &Value) -> Result<(), Error> {
    let mut pending = Vec::new();
    let mut next = Some((value.clone(), 0));
    while let Some((value, level)) = next {
        if level > NESTING_MAX {
            let message = "a value is nested too deeply: does it contain itself?";
            return Err(Error::new(ErrorKind::InvalidOperation, message));
        }
        require_defined(state, &value)?;
        let is_map = value.kind() == ValueKind::Map;
        if is_map || matches!(value.kind(), ValueKind::Seq | ValueKind::Iterable) {
            for item in value.try_iter().into_iter().flatten() {
                state.consume_fuel(1)?;
                let child = if is_map { value.get_item(&item)? } else { item };
                pending.push((child, level + 1));
            }
        }
        next = pending.pop();
    }
    Ok(())
}
