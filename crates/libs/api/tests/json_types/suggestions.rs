//! Which names are suggested for a mistyped one.

use tribune_api::suggestions::{edit_distance, nearest};

#[test]
fn the_nearest_names_are_those_with_few_slips() {
    let check = |word, expected: &[&str]| {
        assert_eq!(
            nearest(word, ["web", "webapp", "database", "consul"]),
            expected,
            "{word}"
        );
    };
    check("wbe", &["web"]);
    check("wepapp", &["webapp"]);
    check("Databse", &["database"]);
    check("zzzzzz", &[]);
    assert_eq!(nearest("weba", ["webapp", "web"]), ["web", "webapp"]);
}

#[test]
fn edit_distance_counts_slips() {
    for (from, to, suggestions) in [
        ("", "", 0),
        ("a", "", 1),
        ("", "ab", 2),
        ("kitten", "sitting", 3),
        ("port", "prot", 1),
    ] {
        assert_eq!(edit_distance(from, to), suggestions, "{from} {to}");
    }
}
