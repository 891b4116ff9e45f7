//! `.ci/run` limits each part to the remaining total time, and names the parts that failed. These
//! tests replace its parts by trivial ones.

use std::process::Command;

/// The output and exit code of these lines of bash with the script's functions.
fn bash(lines: &str) -> (String, Option<i32>) {
    let root = crate::workspace::root();
    let script = format!("budget_s=2100 limit_s=5100; source .ci/parts.sh; {lines}");
    let mut bash = Command::new("bash");
    let done = bash.args(["-c", &script]).current_dir(root).output().expect("bash");
    (String::from_utf8_lossy(&done.stdout).into_owned(), done.status.code())
}

#[test]
fn the_remaining_time_is_never_negative() {
    for (arguments, left) in [("100 150 60", "10"), ("100 100 60", "60"), ("100 500 60", "0")] {
        assert_eq!(bash(&format!("left {arguments}")).0.trim(), left, "{arguments}");
    }
}

#[test]
fn the_summary_has_the_times_of_all_parts() {
    let (said, code) = bash("part one 1 true; part two 2 true; summary");
    assert_eq!(code, Some(0), "{said}");
    assert!(said.contains(" s (at most 960 s): true"), "{said}");
    assert!(said.contains("\none ") && said.contains("\nall "), "{said}");
    assert!(said.ends_with("CI passed\n"), "{said}");
    assert!(!said.contains("over its budget"), "{said}");
}

#[test]
fn a_failed_part_is_named_and_the_others_run() {
    let (said, code) = bash("part bad 1 false; part good 1 true; summary");
    assert_eq!(code, Some(1), "{said}");
    assert!(said.contains("##### good") && said.ends_with("CI FAILED: bad (1)\n"), "{said}");
}

#[test]
fn a_failure_in_the_background_fails_the_run() {
    let start = "part bad 1 sh -c 'echo broken; exit 3' &";
    let (said, code) = bash(&format!("{start} part good 1 true; summary"));
    assert_eq!(code, Some(1), "{said}");
    assert!(said.contains("\nbroken\n") && said.ends_with("CI FAILED: bad (3)\n"), "{said}");
}

#[test]
fn a_part_is_limited_to_the_remaining_time() {
    let (said, code) = bash("left() { echo 1; }; part hung 5 tail -f /dev/null; summary");
    assert_eq!(code, Some(1), "{said}");
    assert!(said.contains("##### hung: stopped after 1 seconds"), "{said}");
    let (said, code) = bash("limit_s=0; part late 5 echo began; summary");
    assert_eq!(code, Some(1), "{said}");
    assert!(said.contains("##### late: not started") && !said.contains("\nbegan"), "{said}");
}

#[test]
fn a_run_above_the_budget_prints_a_warning() {
    let (said, code) = bash("run_began=$(($(date +%s) - 2101)); part one 1 true; summary");
    assert_eq!(code, Some(0), "{said}");
    assert!(said.contains("over its budget"), "{said}");
}

#[test]
fn a_lane_waits_for_a_part_of_another_one() {
    let second = "{ await first; part second 1 test -e $results/made; } &";
    let (said, code) = bash(&format!("{second} part first 1 touch $results/made; summary"));
    assert_eq!(code, Some(0), "{said}");
    assert!(said.contains("\nsecond "), "{said}");
}

#[test]
fn a_lane_that_dies_fails_the_run() {
    let (said, code) =
        bash("{ part lost 1 bash -c \"kill -9 $BASHPID\"; } & part good 1 true; summary");
    assert_eq!(code, Some(1), "{said}");
    assert!(said.ends_with("CI FAILED: lost (no result)\n"), "{said}");
    let (said, code) =
        bash("set -u; slip() { part a 1 true; part b 1 $typo; }; lane slip; summary");
    assert_eq!(code, Some(1), "{said}");
    assert!(said.ends_with("CI FAILED: lane-slip (no result)\n"), "{said}");
}
