//! The command line without an agent: dispatch, usage texts and refusals that need no server.
//! The commands run in this process, so none of them may start a log or listen for signals.

#![allow(clippy::unwrap_used, reason = "helpers of tests count as tests")]

mod arguments;
mod flags;
mod hints;
mod operator;
mod ports;
mod printing;
mod status;
mod suggestions;
mod variables;
mod words;

use std::collections::BTreeSet;
use std::io::{BufRead as _, BufReader, Cursor, Read as _, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;

use tribune_cli_base::output::{json, shell_word, table};
use tribune_cli_base::{Console, Page};
use tribune_command_line::command_table::{COMMANDS, GROUPS};
use tribune_command_line::dispatch;
use tribune_command_line::unsupported::MISSING;

#[derive(Clone, Default)]
struct Stream(Arc<Mutex<Vec<u8>>>);

impl Write for Stream {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.0.lock().unwrap().extend(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

impl Stream {
    fn text(&self) -> String {
        String::from_utf8(self.0.lock().unwrap().clone()).unwrap()
    }
}

/// Exit code, output and errors of a command line that reaches no agent.
fn run(line: &str) -> (u8, String, String) {
    run_as("consul", line)
}

/// Runs a command line that reaches no agent, in a program with this name.
fn run_as(program: &str, line: &str) -> (u8, String, String) {
    let (code, out, err) = run_at(program, "127.0.0.1:1".to_owned(), line);
    (code, out.text(), err.text())
}

/// Runs a command line against the agent at this address.
fn run_at(program: &str, agent: String, line: &str) -> (u8, Stream, Stream) {
    let words: Vec<String> = line.split_whitespace().map(str::to_string).collect();
    let out = Stream::default();
    let err = Stream::default();
    let variables = move |name: &str| (name == "CONSUL_HTTP_ADDR").then(|| agent.clone());
    let console = Console::for_test(out.clone(), err.clone(), Cursor::new(Vec::new()), variables);
    (
        dispatch::run(&mut console.called(program), &words),
        out,
        err,
    )
}

/// Runs a command line against an agent that gives this answer to every request.
fn run_with_answer(program: &str, line: &str, answer: &str) -> (u8, Stream, Stream) {
    run_with_answers(program, line, &[answer])
}

/// Runs a command line against an agent that gives these answers in turn, and then starts over.
fn run_with_answers(program: &str, line: &str, answers: &[&str]) -> (u8, Stream, Stream) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    thread::scope(|scope| {
        scope.spawn(|| {
            for answer in answers.iter().cycle() {
                let head = format!("Connection: close\r\nContent-Length: {}", answer.len());
                let response = format!("HTTP/1.1 200 OK\r\n{head}\r\n\r\n{answer}");
                let (mut stream, _) = listener.accept().unwrap();
                if !read_request(&stream) {
                    return;
                }
                let _ = stream.write_all(response.as_bytes());
            }
        });
        let result = run_at(program, address.to_string(), line);
        // A connection without a request stops the agent.
        let _ = TcpStream::connect(address);
        result
    })
}

/// Reads a request with its body. Returns false if the connection ends before that.
fn read_request(stream: &TcpStream) -> bool {
    let mut reader = BufReader::new(stream);
    let mut body: Vec<u8> = Vec::new();
    loop {
        let mut line = String::new();
        if reader.read_line(&mut line).unwrap_or(0) == 0 {
            return false;
        }
        if line == "\r\n" {
            return reader.read_exact(&mut body).is_ok();
        }
        if let Some(length) = line.to_lowercase().strip_prefix("content-length:") {
            body.resize(length.trim().parse().unwrap(), 0);
        }
    }
}

/// What a command writes into a pipe if the agent gives this answer. The command must succeed.
fn output(line: &str, answer: &str) -> Vec<u8> {
    let (code, out, err) = run_with_answer("consul", line, answer);
    assert_eq!((code, err.text().as_str()), (0, ""), "{line}");
    out.0.lock().unwrap().clone()
}

/// The first column of a table, without its head.
fn first_column(table: &[u8]) -> Vec<String> {
    let table = String::from_utf8(table.to_vec()).unwrap();
    let rows = table.lines().skip(1);
    rows.map(|row| row.split(' ').next().unwrap().to_owned())
        .collect()
}

/// A refusal whose errors begin with this line.
fn check_refused(line: &str, code: u8, expected: &str) {
    let (found, out, err) = run(line);
    assert_eq!(
        (found, err.lines().next().unwrap_or("")),
        (code, expected),
        "{line}"
    );
    assert_eq!(out, "", "{line}");
}

#[test]
fn an_unknown_command_prints_the_usage_and_exits_with_127() {
    let usage = "Usage: consul [--version] [--help] <command> [<args>]";
    for line in ["", "bogus", "-bogus", "bogus kv"] {
        check_refused(line, 127, usage);
    }
    let (_, _, err) = run("wacth -type=key");
    assert_eq!(
        err.lines().last(),
        Some("Unknown command \"wacth\"; did you mean \"watch\"?")
    );
    let (code, out, _) = run("--help");
    assert_eq!((code, out.lines().next().unwrap()), (0, usage));
}

#[test]
fn the_help_has_each_command_in_one_group_and_begins_with_three() {
    let listed = |help: &str| {
        let rows = help
            .lines()
            .filter_map(|line| line.strip_prefix("    ")?.split(' ').next());
        rows.map(str::to_owned).collect::<Vec<_>>()
    };
    let (code, help, err) = run_as("tribune", "--help");
    assert_eq!((code, err.as_str()), (0, ""));
    let start = "Usage: tribune [--version] [--help] <command> [<args>]\n\nStart here:\n";
    assert!(help.starts_with(start), "{help}");
    assert!(
        help.lines().all(|line| line.chars().count() <= 80),
        "{help}"
    );
    assert_eq!(
        listed(help.split("\n\n").nth(1).unwrap()),
        ["demo", "agent", "status"]
    );
    let mut grouped = listed(&help);
    assert_eq!(
        grouped,
        Vec::from_iter(GROUPS.iter().flat_map(|group| group.names).copied())
    );
    assert_eq!(run_as("tribune", ""), (127, String::new(), help));

    // Scripts that call it `consul` get one sorted list.
    let (_, list, _) = run("--help");
    assert_eq!(list.lines().nth(2), Some("Available commands are:"));
    grouped.sort();
    assert_eq!(grouped, listed(&list));
}

#[test]
fn further_hints_keep_the_exit_code_and_are_not_for_scripts_of_consul() {
    let no_agent = format!(
        "\nNo agent answers at 127.0.0.1:1.\n\
         To start one for a first try, run `tribune agent -dev`.\n\
         To use another agent, pass -http-addr=HOST:PORT or set CONSUL_HTTP_ADDR.\n\
         By default, an agent accepts commands only from its own machine.\n\
         See {}\n",
        Page::GETTING_STARTED
    );
    for (line, code, hint) in [
        ("lb route -search=a", 1, "\nDid you mean \"lb routes\"?\n"),
        ("keyring list", 1, "\nDid you mean \"keyring -list\"?\n"),
        (
            "kv ls -help",
            0,
            "\nUnknown subcommand \"ls\"; did you mean \"kv get -keys\"?\n",
        ),
        ("kv get list", 1, no_agent.as_str()),
        ("kv -help", 0, ""),
    ] {
        let consul = run(line);
        let tribune = run_as("tribune", line);
        assert_eq!((consul.0, tribune.0), (code, code), "{line}");
        assert_eq!(
            tribune.2,
            consul.2.replace("consul ", "tribune ") + hint,
            "{line}"
        );
    }
}

#[test]
fn a_parent_shows_its_usage_and_exits_1() {
    check_refused("kv", 1, "Usage: consul kv <subcommand> [options] [args]");
    check_refused(
        "kv bogus",
        1,
        "Usage: consul kv <subcommand> [options] [args]",
    );
    let (_, _, err) = run("kv gett a");
    assert_eq!(
        err.lines().last(),
        Some("Unknown subcommand \"gett\"; did you mean \"kv get\"?")
    );
}

#[test]
fn help_is_a_word_too() {
    let (code, out, err) = run("help");
    assert_eq!((code, err.as_str()), (0, ""));
    assert_eq!(out, run("-help").1);
    for (line, same) in [
        ("help kv get", "kv get -h"),
        ("kv help", "kv -h"),
        ("kv help get", "kv get -h"),
    ] {
        assert_eq!(run(line), run(same), "{line}");
    }
    assert_eq!(run("help wacth").0, 127);
    // Where a word is data, it is no wish for help.
    check_refused(
        "kv put help a b",
        1,
        "Error! Too many arguments (expected 1 or 2, got 3)",
    );
}

#[test]
fn the_last_line_is_the_error_with_a_suggestion() {
    let check = |line: &str, last: &str| {
        assert_eq!(run(line).2.lines().last(), Some(last), "{line}");
    };
    check("get a", "Unknown command \"get\"; did you mean \"kv get\"?");
    check(
        "kv list",
        "Unknown subcommand \"list\"; did you mean \"kv get -keys\"?",
    );
    check("kv x", "Unknown subcommand \"x\"");
    check(
        "start",
        "Unknown command \"start\"; did you mean \"agent -dev\" or \"demo\"?",
    );
    check(
        "kv register",
        "Unknown subcommand \"register\"; did you mean \"services register\"?",
    );
    let after = "write the options of a command after its name";
    check("-stale kv", &format!("Unknown option \"-stale\"; {after}"));
    check(
        "kv -stale get a",
        &format!("Unknown option \"-stale\"; {after}"),
    );
    let unknown = "flag provided but not defined: ";
    check(
        "kv get -keyz a",
        &format!("{unknown}-keyz; did you mean -keys?"),
    );
    check(
        "kv get --prefix a",
        &format!("{unknown}-prefix; did you mean -recurse?"),
    );
    check(
        "agent -datadir=x",
        &format!("{unknown}-datadir; did you mean -data-dir?"),
    );
    check("kv get -frobnicate a", &format!("{unknown}-frobnicate"));
    check("event", "Event name must be specified");
    check(
        "kv get a -stale",
        "\"-stale\" is not read as a flag: flags come first",
    );
}

#[test]
fn the_nodes_of_a_service_have_a_row_for_each_instance() {
    let instances = r#"[{"Node":"a","ServiceID":"web1"},{"Node":"a","ServiceID":"web2"},
        {"Node":"b","ServiceID":"web1"}]"#;
    let table = output("catalog nodes -service=web", instances);
    assert_eq!(first_column(&table), ["a", "a", "b"]);
}

#[test]
fn a_key_has_one_line_in_a_pipe() {
    assert_eq!(
        output("kv get -keys a/", r#"["a/b\nc","a/d\te"]"#),
        b"a/b\\nc\na/d\te\n"
    );
    let pairs = r#"[{"Key":"a/b\rc","Value":"MQ=="}]"#;
    assert_eq!(output("kv get -recurse a/", pairs), b"a/b\\rc:1\n");
}

#[test]
fn members_are_found_by_a_part_of_their_status() {
    let members = r#"[{"Name":"a","Status":1},{"Name":"b","Status":4},{"Name":"c","Status":3}]"#;
    for (status, expected) in [
        ("liv", vec!["a"]),
        ("le", vec!["b", "c"]),
        ("^left$", vec!["c"]),
    ] {
        let table = output(&format!("members -status={status}"), members);
        assert_eq!(first_column(&table), expected, "{status}");
    }
}

#[test]
fn a_pipe_gets_the_bytes_of_all_keys_as_they_are() {
    // The value is a byte that no text has, and an escape character.
    let pairs = r#"[{"Key":"a/b","Value":"/xs="},{"Key":"a/c","Value":null}]"#;
    assert_eq!(output("kv get -recurse a/", pairs), b"a/b:\xff\x1b\na/c:\n");
}

#[test]
fn flags_without_an_effect_are_refused() {
    let none = |line, text| check_refused(line, 1, text);
    let one = "Error! Only one of -cas, -acquire and -release may be given";
    none("kv put -cas -acquire -session=s a 1", one);
    none("kv put -acquire -release -session=s a 1", one);
    let cas = "Error! Missing -cas (required with -modify-index)";
    none("kv put -modify-index=5 a 1", cas);
    none("kv delete -modify-index=5 a", cas);
    none(
        "kv put -session=s a 1",
        "Error! Missing -acquire or -release (required with -session)",
    );
    none(
        "services register -name=a -port=99999",
        "invalid value \"99999\" for flag -port: a port must be at most 65535",
    );
}

#[test]
fn no_text_from_outside_commands_a_terminal() {
    let out = Stream::default();
    let err = Stream::default();
    let mut console =
        Console::for_test(out.clone(), err.clone(), Cursor::new(Vec::new()), |_| None);
    let hostile = "\u{1b}[2Jall\npassing";
    console.line(hostile);
    console.print(&table(&[vec![hostile.into(), "b".into()]]));
    json(&mut console, &["\u{9b}2J"]);
    console.error("\u{1b}[2J");
    let shown = "\\u{1b}[2Jall\\npassing";
    assert_eq!(
        out.text(),
        format!("{shown}\n{shown}  b\n[\n    \"\\u009b2J\"\n]\n")
    );
    assert_eq!(err.text(), "\\u{1b}[2J\n");
}

#[test]
fn a_name_in_an_error_stays_on_its_line() {
    let out = Stream::default();
    let err = Stream::default();
    let mut console = Console::for_test(out, err.clone(), Cursor::new(Vec::new()), |_| None);
    let words = ["kv", "put", "/a\nSuccess!", "1"].map(str::to_owned);
    assert_eq!(dispatch::run(&mut console, &words), 1);
    console.error("b\nSuccess!");
    let errors = err.text();
    assert!(
        errors.ends_with(" /a\\nSuccess!\nb\\nSuccess!\n"),
        "{errors}"
    );
}

#[test]
fn text_from_the_agent_forges_no_line_but_rules_keep_theirs() {
    let token = r#"{"Description":"@","Policies":[{"ID":"1","Name":"@"}]}"#;
    for (line, answer) in [
        ("acl token read -self", token),
        ("acl token list", &format!("[{token}]")),
        ("acl role list", r#"[{"Name":"@","Description":"@"}]"#),
        (
            "acl binding-rule list",
            r#"[{"ID":"1","Selector":"@","BindVars":{"name":"@"}}]"#,
        ),
        ("acl explain key read a", r#"{"Allow":true,"Reason":"@"}"#),
        ("catalog services -tags", r#"{"@":["@"]}"#),
        ("members -detailed", r#"[{"Name":"@","Tags":{"@":"@"}}]"#),
    ] {
        let shown = String::from_utf8(output(line, &answer.replace('@', r"a\nforged"))).unwrap();
        assert!(shown.contains(r"a\nforged"), "{line}: {shown}");
        assert!(
            !shown.replace(r"a\nforged", "").contains("forged"),
            "{line}: {shown}"
        );
    }
    let policy = output(
        "acl policy read -name=a",
        r#"{"Rules":"acl = 1\n\tkey = 2"}"#,
    );
    assert!(policy.ends_with(b"Rules:\nacl = 1\n\tkey = 2\n"));
}

#[test]
fn missing_commands_of_consul_print_one_line() {
    for (line, name) in [("peering list", "peering"), ("peering -h", "peering")] {
        let text = format!(
            "\"{name}\" is a Consul command that Tribune does not have yet; see consul --help \
             for the available commands\n"
        );
        assert_eq!(run(line), (1, String::new(), text));
    }
}

#[test]
fn unsupported_commands_do_not_exist() {
    for name in MISSING {
        assert!(
            COMMANDS.iter().all(|command| command.name != *name),
            "{name}"
        );
    }
}

/// Source: transcripts/cli/kv.txt.
#[test]
fn errors_have_the_recorded_texts() {
    let none = |line, text| check_refused(line, 1, text);
    none("kv put", "Error! Missing KEY argument");
    none(
        "kv put a b c",
        "Error! Too many arguments (expected 1 or 2, got 3)",
    );
    none(
        "kv put a @nosuch.txt",
        "Error! Failed to read file: open nosuch.txt: no such file or directory",
    );
    none(
        "kv put -base64 a not-base64!",
        "Error! Cannot base 64 decode data: illegal base64 data at input byte 3",
    );
    none(
        "kv put -acquire locked 1",
        "Error! Missing -session (required with -acquire and -release)",
    );
    none(
        "kv put /lead 1",
        "Error! Failed writing data: Invalid key. Key must not begin with a '/': /lead",
    );
    none(
        "kv put -flags=abc x 1",
        "invalid value \"abc\" for flag -flags: parse error",
    );
    none("kv get", "Error! Missing KEY argument");
    none("kv get a b", "Too many arguments (expected 1, got 2)");
    none(
        "kv get -nosuch web/port",
        "flag provided but not defined: -nosuch",
    );
    none(
        "kv export -format=pretty web/port",
        "flag provided but not defined: -format",
    );
    none(
        "kv import @nosuch.json",
        "Error! Failed to read file: open nosuch.json: no such file or directory",
    );
    none(
        "kv import -",
        "Cannot unmarshal data: unexpected end of JSON input",
    );
    none("kv import", "Error! Missing DATA argument");
    none("kv delete", "Error! Missing KEY argument");
    none(
        "kv delete -cas web/host",
        "Cannot delete a key that does not exist. Provide a -modify-index greater than than 0.",
    );
    none(
        "kv delete -recurse -cas -modify-index=1 web",
        "Cannot specify both -cas and -recurse!",
    );
    none("event", "Event name must be specified");
    none(
        "event -name=x -tag=t",
        "Cannot provide tag filter without service filter.",
    );
    none("event -name=x a b", "Too many command line arguments.");
    none(
        "services register",
        "Service registration requires at least one argument or flags.",
    );
    none(
        "services register -name=a a.hcl",
        "Service registration requires arguments or -id, not both.",
    );
    none(
        "services register -name=flag -meta nope",
        "invalid value \"nope\" for flag -meta: Missing \"=\" value in argument: nope",
    );
    none(
        "services deregister",
        "Service deregistration requires at least one argument or -id.",
    );
    none(
        "services deregister -id=a b.hcl",
        "Service deregistration requires arguments or -id, not both.",
    );
    none(
        "maint -enable -disable",
        "Only one of -enable or -disable may be provided",
    );
    none(
        "maint -disable -reason=x",
        "Reason may only be provided with -enable",
    );
    none("watch", "Watch type must be specified");
    none("watch -type=bogus", "Unsupported watch type: bogus");
    none(
        "watch -type=service",
        "Must specify a single service to watch",
    );
    none("join", "At least one address to join must be specified.");
    none(
        "force-leave",
        "A single node name must be specified to force leave.",
    );
    none("rtt", "One or two node names must be specified");
    none("version -format=bogus", "Unknown format: bogus");
    none(
        "validate",
        "Must specify at least one config file or directory",
    );
}

#[test]
fn an_agent_that_is_not_there_is_named() {
    let refused = "127.0.0.1:1: connect: connection refused";
    let url = "\"http://127.0.0.1:1/v1/agent";
    check_refused(
        "reload",
        1,
        &format!("Error reloading: Put {url}/reload\": dial tcp {refused}"),
    );
    check_refused(
        "leave",
        1,
        &format!("Error leaving: Put {url}/leave\": dial tcp {refused}"),
    );
    let monitor = format!("{url}/monitor?loglevel=INFO\": dial tcp {refused}");
    check_refused(
        "monitor",
        1,
        &format!("Error starting monitor: Get {monitor}"),
    );
    let leader = format!("\"http://127.0.0.1:1/v1/status/leader\": dial tcp {refused}");
    check_refused(
        "watch -type=services",
        1,
        &format!("Error querying Consul agent: Get {leader}"),
    );
    let expected =
        format!("Error retrieving members: Get {url}/members?segment=_all\": dial tcp {refused}");
    check_refused("members", 1, &expected);
}

/// Source: transcripts/config/validate.txt.
#[test]
fn configuration_is_checked_without_an_agent() {
    let path = std::env::temp_dir().join(format!("tribune-cli-{}.hcl", std::process::id()));
    std::fs::write(&path, "data_dir = \"data\"\n").unwrap();
    let name = path.display();
    let valid = (0, "Configuration is valid!\n".to_string(), String::new());
    assert_eq!(run(&format!("validate {name}")), valid);
    assert_eq!(
        run(&format!("validate -quiet {name}")),
        (0, String::new(), String::new())
    );
    std::fs::write(&path, "data_dir = \"data\n").unwrap();
    let refused = format!(
        "Config validation failed: failed to parse {name}: At 1:17: literal not terminated"
    );
    check_refused(&format!("validate {name}"), 1, &refused);
    std::fs::remove_file(&path).unwrap();
    let bogus = "-config-format must be either 'hcl' or 'json";
    check_refused("validate -config-format=bogus x.hcl", 1, bogus);
}

/// Source: transcripts/config/validate.txt.
#[test]
fn an_agent_that_cannot_start_prints_the_reason() {
    check_refused("agent -nosuch", 1, "flag provided but not defined: -nosuch");
    // These get as far as the agent's own log, so each needs a process.
    for words in [&["agent", "-config-dir=nosuch"][..], &["agent"]] {
        let status = crate::program(words).status().unwrap();
        assert_eq!(status.code(), Some(1), "{words:?}");
    }
}

#[test]
fn a_key_for_gossip_is_new_each_time() {
    let (code, key, _) = run("keygen");
    assert_eq!((code, key.len()), (0, 45));
    assert_ne!(run("keygen").1, key);
}

#[test]
fn an_empty_import_is_fine() {
    assert_eq!(run("kv import []"), (0, String::new(), String::new()));
}

#[test]
fn leave_with_arguments_prints_its_help() {
    let (code, out, err) = run("leave extra");
    assert_eq!(
        (code, err.as_str()),
        (1, "Error found unexpected args: [extra]\n")
    );
    assert!(out.starts_with("Usage: consul leave [options]\n"));
}

/// Source: transcripts/cli/general.txt.
#[test]
fn the_version_is_that_of_the_compatible_release() {
    let (code, out, _) = run("version");
    assert_eq!((code, out.lines().next().unwrap()), (0, "Consul v2.1.0"));
    assert_eq!(run("-v").1, out);
    assert_eq!(run("--version").1, out);
    let (_, json, _) = run("version -format=json");
    let shown: serde_json::Value = serde_json::from_str(&json).unwrap();
    assert_eq!(
        (&shown["Version"], &shown["RPC"]["Max"]),
        (&"2.1.0".into(), &3.into())
    );
    assert_eq!(shown["TribuneVersion"], env!("CARGO_PKG_VERSION"));
}

#[test]
fn every_command_has_help_and_a_parent() {
    for command in COMMANDS {
        let (code, out, err) = run(&format!("{} -h", command.name));
        assert_eq!((code, err.as_str()), (0, ""), "{}", command.name);
        assert!(out.starts_with(&format!("Usage: consul {} ", command.name)));
        assert!(!out.contains("{program}") && !command.synopsis.is_empty());
        assert!(out.lines().all(|line| line.chars().count() <= 80), "{out}");
        if let Some((parent, _)) = command.name.rsplit_once(' ') {
            assert!(
                COMMANDS.iter().any(|other| other.name == parent),
                "{parent}"
            );
        }
    }
}

#[test]
fn commands_and_flags_are_named_once() {
    for (position, command) in COMMANDS.iter().enumerate() {
        assert!(
            COMMANDS[..position]
                .iter()
                .all(|other| other.name != command.name)
        );
        let flags = command.all_flags();
        for (position, flag) in flags.iter().enumerate() {
            let twice = flags[..position]
                .iter()
                .any(|other| other.name == flag.name);
            assert!(!twice, "{} -{}", command.name, flag.name);
        }
    }
}

#[test]
fn the_table_in_the_docs_has_the_commands_of_the_program() {
    let page = include_str!("../../../../../docs/compat.md");
    let listed = |statuses: [&str; 2]| {
        let rows = statuses.map(|status| page.split_once(&format!("\n| {status} |")).unwrap().1);
        let cells = rows.map(|row| {
            row.split([',', '|'])
                .map_while(|cell| cell.split('`').nth(1))
        });
        cells.into_iter().flatten().collect::<BTreeSet<_>>()
    };
    let names = COMMANDS
        .iter()
        .map(|command| command.name)
        .filter(|name| *name != "operator");
    let tops = names.filter(|name| !name.trim_start_matches("operator ").contains(' '));
    assert_eq!(listed(["present", "added by Tribune"]), tops.collect());
    assert_eq!(
        listed(["missing", "left out"]),
        MISSING.iter().copied().collect()
    );
}

#[test]
fn an_empty_variable_counts_as_not_set() {
    let variables = |name: &str| Some(if name == "FULL" { "web" } else { "" }.to_owned());
    let input = Cursor::new(Vec::new());
    let console = Console::for_test(Stream::default(), Stream::default(), input, variables);
    assert_eq!(console.non_empty_variable("FULL").as_deref(), Some("web"));
    assert_eq!(console.non_empty_variable("EMPTY"), None);
}

#[test]
fn a_login_without_a_token_in_the_response_keeps_the_old_token_file() {
    let directory = tempfile::tempdir().unwrap();
    let bearer = directory.path().join("bearer");
    let sink = directory.path().join("token");
    std::fs::write(&bearer, "jwt").unwrap();
    std::fs::write(&sink, "old").unwrap();
    let line = format!(
        "login -method=ci -bearer-token-file={} -token-sink-file={}",
        bearer.display(),
        sink.display()
    );
    let (code, _, err) = run_with_answer("consul", &line, "{}");
    assert_eq!(code, 1);
    assert!(err.text().contains("contains no token"), "{}", err.text());
    assert_eq!(std::fs::read_to_string(sink).unwrap(), "old");
}

#[test]
fn a_quoted_word_is_exactly_one_argument() {
    for (word, quoted) in [("a/b.c", "a/b.c"), ("a b", "'a b'"), ("", "''")] {
        assert_eq!(shell_word(word), quoted);
    }
}
