//! A tier of CI runs the chosen parts in their order, limits each to the remaining total time, and
//! names those that failed. These tests replace its parts by trivial ones.

use std::process::Command;

/// The output and exit code of these lines of bash with the functions of `parts.sh`.
fn bash(lines: &str) -> (String, Option<i32>) {
    let root = crate::workspace::root();
    // `cargo test` runs without git. Here, the working tree is what the file `changed` says.
    let git = "git() { cat $results/changed 2>/dev/null; }";
    let script = format!("budget_s=2100 limit_s=5100; {git}; source .ci/parts.sh; {lines}");
    let mut bash = Command::new("bash");
    let done = bash
        .args(["-uc", &script])
        .current_dir(root)
        .output()
        .expect("bash");
    (
        String::from_utf8_lossy(&done.stdout).into_owned(),
        done.status.code(),
    )
}

#[test]
#[cfg_attr(tribune_portable, ignore = "needs bash 4 and GNU tools")]
fn the_remaining_time_is_never_negative() {
    for (arguments, left) in [
        ("100 150 60", "10"),
        ("100 100 60", "60"),
        ("100 500 60", "0"),
    ] {
        assert_eq!(
            bash(&format!("left {arguments}")).0.trim(),
            left,
            "{arguments}"
        );
    }
}

#[test]
#[cfg_attr(tribune_portable, ignore = "needs bash 4 and GNU tools")]
fn the_summary_has_the_times_of_all_parts() {
    let (said, code) = bash("part one 1 true; part two 2 true; run_parts");
    assert_eq!(code, Some(0), "{said}");
    assert!(said.contains(" s (at most 960 s): true"), "{said}");
    assert!(said.contains("\none ") && said.contains("\nall "), "{said}");
    assert!(said.ends_with("CI passed\n"), "{said}");
    assert!(!said.contains("over its budget"), "{said}");
}

#[test]
#[cfg_attr(tribune_portable, ignore = "needs bash 4 and GNU tools")]
fn the_summary_has_the_notes_of_the_parts_that_ran() {
    let parts = "part a 1 true; note a 'seed 7'; part b 1 true; note b 'seed 8'";
    let (said, code) = bash(&format!("{parts}; run_parts a"));
    assert_eq!(code, Some(0), "{said}");
    assert!(
        said.contains("\nseed 7\n") && !said.contains("seed 8"),
        "{said}"
    );
}

#[test]
#[cfg_attr(tribune_portable, ignore = "needs bash 4 and GNU tools")]
fn a_failed_part_is_named_and_stops_only_those_that_need_it() {
    let parts = "part bad 1 sh -c 'echo broken; exit 3'; part later 1 --after bad echo ran; \
                 part built 1 --needs bad echo began";
    let (said, code) = bash(&format!("{parts}; run_parts"));
    assert_eq!(code, Some(1), "{said}");
    assert!(
        said.contains("\nbroken\n") && said.contains("\nran\n"),
        "{said}"
    );
    assert!(
        said.contains("built: not started, it needs bad") && !said.contains("began"),
        "{said}"
    );
    let verdict = said.lines().last().unwrap();
    assert!(
        verdict.starts_with("CI FAILED: bad (3)") && verdict.contains("built"),
        "{said}"
    );
}

#[test]
#[cfg_attr(tribune_portable, ignore = "needs bash 4 and GNU tools")]
fn a_named_part_runs_with_what_it_needs_and_nothing_else() {
    let parts = "part a 1 touch $results/made; part b 1 --needs a test -e $results/made; \
                 part other 1 false; part c 1 --needs b --after other printf '<%s>\\n' 'two words'";
    let (said, code) = bash(&format!("{parts}; run_parts c"));
    assert_eq!(code, Some(0), "{said}");
    assert!(
        said.contains("\nb ") && said.contains("\n<two words>\n"),
        "{said}"
    );
    assert!(!said.contains("other"), "{said}");
}

#[test]
#[cfg_attr(tribune_portable, ignore = "needs bash 4 and GNU tools")]
fn the_order_holds_without_the_parts_in_between() {
    let parts = "part a 1 true; part b 1 --after a true; part c 1 --after b true";
    assert_eq!(bash(&format!("{parts}; echo ${{afters[c]}}")).0, "b a\n");
}

#[test]
#[cfg_attr(tribune_portable, ignore = "needs bash 4 and GNU tools")]
fn a_wrong_name_or_budget_runs_nothing() {
    for (lines, expected) in [
        (
            "part a 1 true; run_parts a b",
            "there is no part \"b\"; the parts are: a\n",
        ),
        (
            "part a 0.5 true; run_parts",
            "the budget of a must be a number of minutes\n",
        ),
        (
            "part a 1 true; part a 1 true; run_parts",
            "two parts are named a\n",
        ),
        (
            "part a 1 --after b true; run_parts",
            "a waits for b, which is not declared before it\n",
        ),
    ] {
        assert_eq!(bash(lines), (expected.to_owned(), Some(2)));
    }
}

#[test]
#[cfg_attr(tribune_portable, ignore = "needs bash 4 and GNU tools")]
fn the_list_shows_the_commands() {
    let listed = bash("part a 1 cargo test; part b 2 --needs a false 'x;y'; run_parts --list");
    assert_eq!(
        listed,
        ("a: cargo test\nb: false x;y\n".to_owned(), Some(0))
    );
}

#[test]
#[cfg_attr(tribune_portable, ignore = "needs bash 4 and GNU tools")]
fn a_part_is_limited_to_the_remaining_time() {
    let (said, code) = bash("left() { echo 1; }; part hung 5 tail -f /dev/null; run_parts");
    assert_eq!(code, Some(1), "{said}");
    assert!(
        said.contains("##### hung: stopped after 1 seconds"),
        "{said}"
    );
    let (said, code) = bash("limit_s=0; part late 5 echo began; run_parts");
    assert_eq!(code, Some(1), "{said}");
    assert!(
        said.contains("##### late: not started") && !said.contains("\nbegan"),
        "{said}"
    );
}

#[test]
#[cfg_attr(tribune_portable, ignore = "needs bash 4 and GNU tools")]
fn an_idle_part_is_limited_only_by_the_total_time() {
    let nothing_has_elapsed = "left() { echo $3; }";
    let part = "part patient 1 --idle sh -c 'chrt --pid $$'";
    let (said, code) = bash(&format!("{nothing_has_elapsed}; {part}; run_parts"));
    assert_eq!(code, Some(0), "{said}");
    assert!(said.contains("(at most 5100 s)"), "{said}");
    assert!(said.contains("SCHED_IDLE"), "{said}");
}

#[test]
#[cfg_attr(tribune_portable, ignore = "needs bash 4 and GNU tools")]
fn a_run_above_the_budget_prints_a_warning() {
    let (said, code) = bash("run_began=$(($(date +%s) - 2101)); part one 1 true; run_parts");
    assert_eq!(code, Some(0), "{said}");
    assert!(said.contains("over its budget"), "{said}");
}

#[test]
#[cfg_attr(tribune_portable, ignore = "needs bash 4 and GNU tools")]
fn a_part_without_a_result_fails_the_run() {
    let dies = "run_part() { kill -9 $BASHPID; }";
    let (said, code) = bash(&format!("{dies}; part lost 1 true; run_parts"));
    assert_eq!(code, Some(1), "{said}");
    assert!(said.ends_with("CI FAILED: lost (no result)\n"), "{said}");
}

#[test]
#[cfg_attr(tribune_portable, ignore = "needs bash 4 and GNU tools")]
fn a_waiting_part_does_not_start_after_an_interrupt() {
    let interrupt = "kill $$; while [ -e $results/running ]; do sleep 0.1; done";
    let parts = format!("part a 1 sh -c \"{interrupt}\"; part b 1 --after a true");
    let (said, code) = bash(&format!("{parts}; run_parts"));
    assert_eq!(code, Some(130), "{said}");
    assert!(
        said.contains("##### a starts") && !said.contains("##### b starts"),
        "{said}"
    );
}

#[test]
#[cfg_attr(tribune_portable, ignore = "needs bash 4 and GNU tools")]
fn a_part_must_not_change_the_sources() {
    let before = "echo ' M edited' >$results/changed";
    let (said, code) = bash(&format!("{before}; part a 1 true; run_parts"));
    assert_eq!(code, Some(0), "{said}");
    let part = "part a 1 sh -c \"echo '?? new' >>$results/changed\"";
    let (said, code) = bash(&format!("{before}; {part}; run_parts"));
    assert_eq!(code, Some(1), "{said}");
    assert!(
        said.ends_with("changed:\n?? new\nCI FAILED: changed files\n"),
        "{said}"
    );
}
