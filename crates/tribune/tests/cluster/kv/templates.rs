//! Bad templates and busy keys give a clear error or the newest state, and never half a file.

use std::fs;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::ensure;
use tribune_testkit::wait_until;

use super::{Fleet, assert_has, await_file, await_states, push, read, run};
use crate::support::write_history::StopOnDrop;

#[test]
#[ignore = "a load test: needs TRIBUNE_PROGRAM=target/release/tribune"]
fn a_bad_template_is_named_and_the_old_file_stays() {
    let fleet = Fleet::start(1, "");
    let http = fleet.servers[0].http;
    let template = fleet.path("in.j2");
    let file = fleet.path("out");
    push(http, "", &[("port", "80"), ("huge", &"x".repeat(500_000))]).expect("a push");
    let render = |source: &str, code| {
        fs::write(&template, source).expect("a file");
        let template = format!("-template={}", template.display());
        let file = format!("-file={}", file.display());
        run(
            http,
            code,
            &["sync", "-once", "-prefix=app/", &template, &file],
        )
    };
    render("port {{ key('port') }}", 0);
    let endless = "{% for a in range(99999) %}{% for b in range(99999) %}{% endfor %}{% endfor %}";
    for (source, why) in [
        ("a\n{% if %}", "in.j2:2"),
        ("{{ key('typo') }}", "\"app/typo\" does not exist"),
        (endless, "takes too long"),
        (
            "{% set n = namespace() %}{% set n.x = n %}{{ n }}",
            "nested too deeply",
        ),
        (
            "{% for a in range(100) %}{{ keys.huge }}{% endfor %}",
            "more than 32 MiB",
        ),
    ] {
        assert_has(&render(source, 1), why);
        assert_eq!(read(&file), "port 80");
    }
}

#[test]
#[ignore = "needs 2 GB of memory"]
fn a_template_that_takes_too_much_memory_is_ended() {
    let fleet = Fleet::start(1, "");
    let http = fleet.servers[0].http;
    let template = fleet.path("in.j2");
    let file = fleet.path("out");
    push(http, "", &[("port", "80")]).expect("a push");
    // The limit on steps counts the 12 MB of text, but not the 2 GB of lists that it becomes.
    let greedy = "{% set lists = ('[[' ~ '[[[[0]]]],' * 1200000 ~ '0]]') | fromjson %}new";
    fs::write(&template, greedy).expect("a file");
    fs::write(&file, "old").expect("a file");
    let template_flag = format!("-template={}", template.display());
    let file_flag = format!("-file={}", file.display());
    let output = run(
        http,
        1,
        &["sync", "-once", "-prefix=app/", &template_flag, &file_flag],
    );
    assert_has(&output, "needs too much memory");
    // The thread that watches the memory kills. An allocation that Linux refuses aborts.
    assert_has(
        &output,
        if cfg!(tribune_portable) {
            "SIGKILL"
        } else {
            "SIGABRT"
        },
    );
    assert_eq!(read(&file), "old");
}

#[test]
fn a_value_that_breaks_the_template_of_a_block_is_reported_until_the_next_one() {
    let mut fleet = Fleet::start(1, "");
    let template = fleet.path("in.j2");
    let file = fleet.path("out");
    let source = "{{ (keys.db | fromjson).port }}\
        {% for it in service('web') %} {{ it.address }}{% endfor %}";
    fs::write(&template, source).expect("a file");
    let block = format!(r#"sync {{ prefix = "app/" template = {template:?} file = {file:?} }}"#);
    let http = fleet.add(&[fleet.node("a").config(&block)]);
    push(http, "", &[("db", r#"{"port":1}"#)]).expect("a push");
    await_states(http, "", &["current"]);

    let source = fleet.source(&[("db", "{")]);
    assert_has(
        &run(http, 2, &["kv push", "-yes", "-wait", "app/", &source]),
        "in.j2:1",
    );
    assert_eq!(read(&file), "1");
    fleet.source(&[("db", r#"{"port":2}"#)]);
    run(http, 0, &["kv push", "-yes", "-wait", "app/", &source]);
    assert_eq!(read(&file), "2");
    let web = r#"{"Name":"web","Address":"127.0.0.9"}"#;
    fleet.nodes[0]
        .put("/v1/agent/service/register", web)
        .expect("a service");
    await_file(&file, "2 127.0.0.9");
}

#[test]
fn a_prefix_that_is_written_all_the_time_still_gets_its_proof_and_its_last_value() {
    let mut fleet = Fleet::start(1, "");
    let http = fleet.add(&[fleet.syncing("a", &fleet.recorder("a"))]);
    await_states(http, "", &["current"]);
    let server = &fleet.servers[0];
    let is_over = AtomicBool::new(false);
    let last = std::thread::scope(|scope| {
        let stop = StopOnDrop(&is_over);
        let writer = scope.spawn(|| {
            let numbers = (0_u64..).take_while(|_| !is_over.load(Ordering::Relaxed));
            let put = |it: &String| drop(server.put("/v1/kv/app/busy", it).expect("a write"));
            numbers.map(|number| number.to_string()).inspect(put).last()
        });
        let look = || {
            ensure!(fleet.seen("a").len() >= 5, "the node waits for a pause");
            Ok(())
        };
        wait_until("updates", look).expect("in time");
        let source = fleet.source(&[("calm", "new")]);
        let output = run(http, 0, &["kv push", "-yes", "-wait", "app/", &source]);
        assert_has(&output, "1 of 1 node has it");
        assert_eq!(read(&fleet.path("a/calm")), "new");
        drop(stop);
        writer.join().expect("the writer")
    });
    await_file(&fleet.path("a/busy"), &last.expect("a write"));
    await_states(http, "", &["current"]);
}
