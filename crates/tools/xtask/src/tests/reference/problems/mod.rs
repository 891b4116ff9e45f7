//! Generates docs/reference/problems.md.
//!
//! The kinds are read from the source of `tribune-diagnosis`, because depending on that crate would
//! make xtask's tests wait for the state machine to compile.

mod descriptions;

use std::collections::BTreeSet;

use tribune_testkit::reference::{self, Details};

use self::descriptions::GROUPS;
use super::read;

const SOURCE: &str = "crates/tools/xtask/src/tests/reference/problems";
const KINDS_FILE: &str = "crates/core/diagnosis/src/report/kind.rs";

/// One section of the page.
struct Group {
    title: &'static str,
    problems: &'static [Problem],
}

struct Problem {
    /// The value of `Kind` in the API.
    kind: &'static str,
    severity: Severity,
    meaning: &'static str,
    action: &'static str,
    /// The path of the page that helps, below docs/user. The link shows that page's title.
    guide: &'static str,
}

enum Severity {
    Critical,
    Warning,
    /// Critical under this condition, and a warning otherwise.
    CriticalIf(&'static str),
}

impl Severity {
    fn text(&self) -> String {
        match self {
            Severity::Critical => "Critical.".to_owned(),
            Severity::Warning => "Warning.".to_owned(),
            Severity::CriticalIf(condition) => {
                format!("Critical if {condition}. Otherwise a warning.")
            }
        }
    }
}

fn page() -> String {
    let details = Details::load();
    let mut blocks = vec![
        include_str!("introduction.txt").to_owned(),
        reference::table_of_contents(GROUPS.iter().map(|group| group.title)),
    ];
    for group in GROUPS {
        blocks.push(format!("## {}", group.title));
        for problem in group.problems {
            blocks.push(format!("### `{}`", problem.kind));
            blocks.push(problem.meaning.to_owned());
            blocks.push(format!(
                "- **Severity:** {}\n- **What to do:** {}\n- **Guide:** {}",
                problem.severity.text(),
                problem.action,
                link_to_guide(problem.guide)
            ));
            blocks.extend(details.links(problem.kind));
        }
    }
    reference::assemble_page(SOURCE, &blocks)
}

fn link_to_guide(path: &str) -> String {
    let page = read(&format!("docs/user/{path}"));
    let title = page.lines().find_map(|line| line.strip_prefix("# "));
    format!("[{}](../user/{path})", title.expect("a title"))
}

/// Returns the quoted names in the call of the macro `problem_kinds!`.
fn kinds_in_source() -> BTreeSet<String> {
    let source = read(KINDS_FILE);
    let (_, rest) = source.split_once("\nproblem_kinds! {").expect("the kinds");
    let (list, _) = rest.split_once("\n}").expect("the end of the kinds");
    list.lines()
        .filter_map(|line| line.split('"').nth(1))
        .map(str::to_owned)
        .collect()
}

#[test]
fn the_page_is_up_to_date() {
    reference::assert_up_to_date("problems.md", &page());
}

#[test]
fn exactly_the_kinds_in_the_source_are_described() {
    let mut described = BTreeSet::new();
    for problem in GROUPS.iter().flat_map(|group| group.problems) {
        let kind = problem.kind;
        assert!(!problem.meaning.is_empty(), "{kind} has no description");
        assert!(!problem.action.is_empty(), "{kind} has no advice");
        assert!(described.insert(kind.to_owned()), "{kind} is there twice");
    }

    let file = format!("{SOURCE}/descriptions.rs");
    reference::assert_same_names(&file, &described, &kinds_in_source());
}
