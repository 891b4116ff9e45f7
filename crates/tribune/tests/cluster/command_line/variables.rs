//! The precedence of flags, `TRIBUNE_*` variables and `CONSUL_*` variables.

use std::io::Cursor;

use tribune_cli_base::{Console, Parsed};
use tribune_client::{Config, Token, raw};

use super::Stream;

type Variables = &'static [(&'static str, &'static str)];

fn config(variables: Variables, flags: &Parsed) -> Config {
    let lookup = move |name: &str| {
        let (_, value) = variables.iter().find(|(variable, _)| *variable == name)?;
        Some((*value).to_owned())
    };
    let input = Cursor::new(Vec::new());
    let mut console = Console::for_test(Stream::default(), Stream::default(), input, lookup);
    raw::config(&console.client(flags).unwrap()).clone()
}

#[test]
fn a_flag_wins_over_a_consul_variable_and_that_over_a_tribune_variable() {
    let both: Variables = &[
        ("TRIBUNE_HTTP_ADDR", "tribune:1"),
        ("CONSUL_HTTP_ADDR", "consul:1"),
    ];
    let with_flag = Parsed::default().with("http-addr", "flag:1");
    assert_eq!(config(both, &with_flag).address, "flag:1");
    assert_eq!(config(both, &Parsed::default()).address, "consul:1");

    let empty: Variables = &[("TRIBUNE_HTTP_ADDR", "tribune:1"), ("CONSUL_HTTP_ADDR", "")];
    assert_eq!(config(empty, &Parsed::default()).address, "tribune:1");
}

#[test]
fn a_token_wins_over_a_token_file_of_lower_precedence() {
    let token: Variables = &[
        ("CONSUL_HTTP_TOKEN", "variable"),
        ("TRIBUNE_HTTP_TOKEN_FILE", "/no/such/file"),
    ];
    let found = config(token, &Parsed::default()).token;
    assert_eq!(found, Some(Token::new("variable")));

    let file: Variables = &[("TRIBUNE_HTTP_TOKEN_FILE", "/no/such/file")];
    let found = config(file, &Parsed::default().with("token", "flag")).token;
    assert_eq!(found, Some(Token::new("flag")));
}

#[test]
fn an_overridden_tribune_variable_is_reported_except_under_the_name_consul() {
    let errors_of = |program: &str| {
        let lookup = |name: &str| match name {
            "TRIBUNE_HTTP_ADDR" => Some("127.0.0.1:1".to_owned()),
            "CONSUL_HTTP_ADDR" => Some("127.0.0.1:2".to_owned()),
            _ => None,
        };
        let errors = Stream::default();
        let input = Cursor::new(Vec::new());
        let console = Console::for_test(Stream::default(), errors.clone(), input, lookup);
        console.called(program).client(&Parsed::default()).unwrap();
        errors.text()
    };
    assert_eq!(
        errors_of("tribune"),
        "TRIBUNE_HTTP_ADDR has no effect, because a CONSUL_* variable for the same setting is set\n"
    );
    assert_eq!(errors_of("consul"), "");
}
