//! The two names of each environment variable. Wherever a `CONSUL_*` variable is read, the
//! `TRIBUNE_*` variable with the same suffix works too.
//!
//! If both are set, the `CONSUL_*` variable wins. Other tools in the same shell read only that one,
//! so all of them then use the same agent and the same token.

const CONSUL_PREFIX: &str = "CONSUL_";
const TRIBUNE_PREFIX: &str = "TRIBUNE_";
/// The two variables that supply a token. If either is set, both `TRIBUNE_*` forms are ignored.
/// Otherwise `TRIBUNE_HTTP_TOKEN_FILE` would win over `CONSUL_HTTP_TOKEN`.
const TOKEN_VARIABLES: [&str; 2] = ["CONSUL_HTTP_TOKEN", "CONSUL_HTTP_TOKEN_FILE"];

/// Returns the name of the variable to read for `name`, which is either `name` or its `TRIBUNE_*`
/// form. `has_value` says whether a variable is set and is not empty.
pub fn variable_in_effect(name: &str, has_value: &dyn Fn(&str) -> bool) -> String {
    let has_consul_value = if TOKEN_VARIABLES.contains(&name) {
        TOKEN_VARIABLES.into_iter().any(has_value)
    } else {
        has_value(name)
    };
    match tribune_variable(name) {
        Some(alternative) if !has_consul_value && has_value(&alternative) => alternative,
        _ => name.to_owned(),
    }
}

/// Returns the `TRIBUNE_*` form of a `CONSUL_*` variable's name, and `None` for any other name.
pub fn tribune_variable(name: &str) -> Option<String> {
    let suffix = name.strip_prefix(CONSUL_PREFIX)?;
    Some(format!("{TRIBUNE_PREFIX}{suffix}"))
}
