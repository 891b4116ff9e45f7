//! The tables in docs/reference/limits.md match the code: each row has the value of a constant,
//! which limits.txt names. The constant may be in any file.

use std::collections::BTreeMap;
use std::path::Path;

use crate::workspace::root;

fn read(path: &Path) -> String {
    std::fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// The type and value of a constant in the source; `DEFAULT.quick` is a field of one.
fn constant(source: &str, name: &str) -> Option<(String, String)> {
    if let Some((whole, field)) = name.split_once('.') {
        let (kind, fields) = constant(source, whole)?;
        let (_, after) = fields.split_once(&format!(" {field}: "))?;
        let value = after.split([',', '}']).next()?;
        return Some((kind, value.trim().to_owned()));
    }
    let (_, after) = source.split_once(&format!("const {name}: "))?;
    let (kind, after) = after.split_once('=')?;
    let (value, _) = after.split_once(';')?;
    // The tables show the limits on Linux.
    let on_linux = value
        .split_once("(linux_forms) {")
        .and_then(|(_, rest)| rest.split('}').next());
    let value = on_linux.unwrap_or(value);
    Some((kind.trim().to_owned(), value.trim().to_owned()))
}

/// A product or shift of numbers; none if the value refers to other constants.
fn number(text: &str) -> Option<u64> {
    let plain = |text: &str| text.trim().replace('_', "").parse::<u64>().ok();
    if let Some((number, bits)) = text.split_once("<<") {
        return Some(plain(number)? << plain(bits)?);
    }
    text.split('*').map(plain).product()
}

/// The value in the format of the tables.
fn shown(name: &str, kind: &str, value: &str) -> Option<String> {
    if kind == "Duration" {
        let (unit, inner) = value.strip_prefix("Duration::from_")?.split_once('(')?;
        let unit = if unit == "millis" { "ms" } else { "s" };
        return Some(format!("{} {unit}", number(inner.trim_end_matches(')'))?));
    }
    let number = number(value)?;
    Some(match number {
        _ if !name.contains("BYTES") => with_commas(number),
        _ if number.is_multiple_of(1 << 20) => format!("{} MiB", number >> 20),
        _ if number.is_multiple_of(1 << 10) => format!("{} KiB", number >> 10),
        _ => format!("{} B", with_commas(number)),
    })
}

fn with_commas(number: u64) -> String {
    let digits = number.to_string();
    let mut shown = String::new();
    for (at, digit) in digits.chars().enumerate() {
        if at > 0 && (digits.len() - at).is_multiple_of(3) {
            shown.push(',');
        }
        shown.push(digit);
    }
    shown
}

/// The sources of every crate, with only the statements that define constants.
fn sources(folder: &Path, found: &mut Vec<String>) {
    for entry in std::fs::read_dir(folder).expect("a folder") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            sources(&path, found);
        } else if path.extension().is_some_and(|ending| ending == "rs") {
            let source = read(&path);
            found.push(
                source
                    .split_inclusive(';')
                    .filter(|text| text.contains("const "))
                    .collect(),
            );
        }
    }
}

/// Returns the rows of the tables of fixed limits, which are those with a column `limit`.
fn rows_of_limits(page: &str) -> Vec<&str> {
    let mut rows = Vec::new();
    let mut lines = page.lines();
    while let Some(line) = lines.next() {
        if line.starts_with('|') && line.contains("| limit |") {
            let below_separator = lines.by_ref().skip(1);
            rows.extend(below_separator.take_while(|row| row.starts_with('|')));
        }
    }
    rows
}

#[test]
fn the_tables_of_limits_match_the_code() {
    let page = read(&root().join("docs/reference/limits.md"));
    let rows = rows_of_limits(&page);
    let names = include_str!("limits.txt")
        .lines()
        .filter(|line| !line.starts_with('#'));
    let names: Vec<&str> = names.collect();
    assert_eq!(
        rows.len(),
        names.len(),
        "tests/limits.txt has a constant for each row"
    );
    let mut texts = Vec::new();
    sources(&root().join("crates"), &mut texts);
    // Several constants may have one name: each is found once.
    let mut values: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for (row, name) in rows.into_iter().zip(names) {
        let limit = row.split('|').nth(2).expect("a second cell").trim();
        let of_name = values.entry(name).or_insert_with(|| {
            let constants = texts.iter().filter_map(|source| constant(source, name));
            constants
                .filter_map(|(kind, value)| shown(name, &kind, &value))
                .collect()
        });
        let found = of_name.iter().position(|value| value == limit);
        of_name.remove(found.unwrap_or_else(|| panic!("{row}: {name} is {of_name:?}")));
    }
}

#[test]
fn a_field_of_a_constant_is_found() {
    let source = "pub const DEFAULT: Most = Most { quick: 2048, slow: 4_096 };";
    let found = |name| constant(source, name).map(|(_, value)| value);
    assert_eq!(found("DEFAULT.quick").as_deref(), Some("2048"));
    assert_eq!(found("DEFAULT.slow").as_deref(), Some("4_096"));
    assert_eq!(found("DEFAULT.other"), None);
}

#[test]
fn values_are_shown_as_people_read_them() {
    for (name, kind, value, expected) in [
        ("A_BYTES_MAX", "usize", "16 << 20", "16 MiB"),
        ("A_BYTES_MAX", "usize", "512 * 1024", "512 KiB"),
        ("A_BYTES_MAX", "usize", "300", "300 B"),
        ("A_MAX", "usize", "65_536", "65,536"),
        ("A_MAX", "Duration", "Duration::from_secs(15 * 60)", "900 s"),
        ("A_MAX", "Duration", "Duration::from_millis(100)", "100 ms"),
    ] {
        assert_eq!(shown(name, kind, value).as_deref(), Some(expected));
    }
}
