//! The hints and warnings that need no running agent.

use super::run_as;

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
            "-http-addr=HOST:PORT or set TRIBUNE_HTTP_ADDR",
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
