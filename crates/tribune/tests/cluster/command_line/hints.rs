//! The hints and warnings that need no running agent.

use std::io;

use tribune_cli_base::Console;

use super::{Stream, check_refused, run_as, run_with_answer};

#[test]
fn notices_and_hints_are_left_out_under_the_name_consul() {
    let errors_of = |program: &str| {
        let errors = Stream::default();
        let console = Console::for_test(io::sink(), errors.clone(), io::empty(), |_| None);
        let mut console = console.called(program);
        console.notice("one\nline");
        console.notice_lines("two\nlines");
        console.hint("advice");
        errors.text()
    };
    assert_eq!(errors_of("tribune"), "one\\nline\ntwo\nlines\n\nadvice\n");
    assert_eq!(errors_of("consul"), "");
}

#[test]
fn a_command_without_an_agent_names_the_address_and_what_to_do() {
    for line in ["members", "status", "kv get a", "catalog nodes"] {
        let (consul_code, _, consul_errors) = run_as("consul", line);
        let (code, output, errors) = run_as("tribune", line);
        assert_eq!((code, output.as_str()), (consul_code, ""), "{line}");
        assert_eq!(consul_errors.lines().count(), 1, "{consul_errors}");
        let hint = errors.strip_prefix(&consul_errors).unwrap();
        for part in [
            "No agent answers at 127.0.0.1:1.",
            "`tribune agent -dev`",
            "-http-addr=HOST:PORT or set CONSUL_HTTP_ADDR",
            "user/getting-started",
        ] {
            assert!(hint.contains(part), "{line}: {hint}");
        }
    }
}

#[test]
fn the_hint_names_the_flag_that_gave_the_address() {
    let (_, _, errors) = run_as("tribune", "migrate status -tribune-addr=127.0.0.1:1");
    assert!(errors.contains("pass -tribune-addr=HOST:PORT."), "{errors}");
}

#[test]
fn setup_warns_when_the_number_of_servers_becomes_even() {
    let directory = tempfile::tempdir().unwrap();
    // The runs share a directory, so the servers accumulate: there are 2, 2, 3, 4 and then 3.
    for (flag, warning) in [
        ("-servers=a,b", Some("with 2 servers, the cluster stops")),
        ("-servers=a,b", None),
        ("-servers=c", None),
        (
            "-servers=d",
            Some("4 servers survive no more failures than 3"),
        ),
        ("-remove=a", None),
    ] {
        let line = format!("setup {flag} -out={}", directory.path().display());
        let (code, _, errors) = run_as("tribune", &line);
        assert_eq!(code, 0, "{errors}");
        match warning {
            Some(warning) => assert!(errors.contains(warning), "{flag}: {errors}"),
            None => assert_eq!(errors, "", "{flag}"),
        }
    }
}

#[test]
fn check_flags_that_cannot_work_are_refused() {
    for (flags, error) in [
        (
            "-check-ttl=1s -check-interval=1s",
            "-check-interval and -check-timeout need -check-http or -check-tcp",
        ),
        (
            "-check-ttl=1s -check-tcp=localhost:1",
            "Only one of -check-http, -check-tcp and -check-ttl may be given. For several checks, \
             define the service in a file",
        ),
        ("-check-ttl=0s", "-check-ttl must be greater than zero"),
        (
            "-check-http=/health",
            "Invalid -check-http: \"/health\" does not start with http:// or https://",
        ),
        (
            "-check-tcp=localhost",
            "Invalid -check-tcp: address localhost: missing port in address",
        ),
    ] {
        check_refused(&format!("services register -name=web {flags}"), 1, error);
    }
}

#[test]
fn register_warns_about_a_file_without_a_service() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("check.hcl");
    std::fs::write(&path, r#"check { name = "disk" ttl = "1m" }"#).unwrap();
    let line = format!("services register {}", path.display());

    let (code, output, errors) = run_as("tribune", &line);
    assert_eq!((code, output.as_str()), (0, ""), "{errors}");
    for part in ["no service is defined in", "check.hcl", "`service` block"] {
        assert!(errors.contains(part), "{errors}");
    }
    assert_eq!(run_as("consul", &line), (0, String::new(), String::new()));
}

#[test]
fn reload_does_not_warn_if_the_agent_names_no_keys() {
    let (code, output, errors) = run_with_answer("tribune", "reload", "");
    assert_eq!((code, errors.text().as_str()), (0, ""));
    assert_eq!(output.text(), "Configuration reload triggered\n");
}
