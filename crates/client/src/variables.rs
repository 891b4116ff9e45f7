//! The two names of each environment variable. Wherever a `CONSUL_*` variable is read, the
//! `TRIBUNE_*` variable with the same suffix works too, and takes precedence unless it is empty.

const CONSUL_PREFIX: &str = "CONSUL_";
const TRIBUNE_PREFIX: &str = "TRIBUNE_";
/// The suffixes of the two variables that supply a token. They are overridden as a pair, because
/// `CONSUL_HTTP_TOKEN_FILE` would otherwise win over `TRIBUNE_HTTP_TOKEN`.
const TOKEN_SUFFIXES: [&str; 2] = ["HTTP_TOKEN", "HTTP_TOKEN_FILE"];

/// Returns the name of the variable to read for `name`: its `TRIBUNE_*` form if that overrides it,
/// and otherwise `name` itself. `has_value` says whether a variable is set and is not empty.
pub fn variable_in_effect(name: &str, has_value: &dyn Fn(&str) -> bool) -> String {
    let Some(suffix) = name.strip_prefix(CONSUL_PREFIX) else {
        return name.to_owned();
    };
    let is_overridden = if TOKEN_SUFFIXES.contains(&suffix) {
        TOKEN_SUFFIXES
            .iter()
            .any(|suffix| has_value(&tribune_name(suffix)))
    } else {
        has_value(&tribune_name(suffix))
    };
    if is_overridden {
        tribune_name(suffix)
    } else {
        name.to_owned()
    }
}

fn tribune_name(suffix: &str) -> String {
    format!("{TRIBUNE_PREFIX}{suffix}")
}
