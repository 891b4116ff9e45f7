//! Finds files of one crate that import each other in a circle. An import counts for the file that
//! defines the item. Tests, `mod` lines and re-exports do not count.
//! It uses no regular expression, which would need half a minute for all files in a debug build.

use std::collections::{BTreeMap, BTreeSet};

use super::complaint::Complaint;
use super::source::Source;

const CIRCLE_FILES_MAX: usize = 5;
/// Ends a chain of re-exports that leads back to itself.
const RE_EXPORTS_MAX: usize = 8;

/// The parts of a path. That of a module starts with the directory of its crate.
type ItemPath = Vec<String>;
type Modules<'a> = BTreeMap<ItemPath, Module<'a>>;

struct Module<'a> {
    file: &'a str,
    used: Vec<ItemPath>,
    /// All paths of its `use` lines: other files can import through them.
    imported: Vec<ItemPath>,
}

pub fn judge(files: &[Source]) -> Vec<Complaint> {
    let modules: Modules = files.iter().filter_map(module).collect();
    let imports: BTreeMap<_, _> = modules
        .iter()
        .map(|(name, module)| {
            let found = module
                .used
                .iter()
                .filter_map(|path| resolve(&modules, name, path, 0));
            (module.file, found.collect())
        })
        .collect();
    let reached: BTreeMap<_, _> = imports
        .keys()
        .map(|file| (*file, reach(&imports, file)))
        .collect();
    let complaint = |Module { file, .. }: &Module| {
        let circle: Vec<_> = reached[file]
            .iter()
            .copied()
            .filter(|it| reached[it].contains(file))
            .collect();

        (circle.len() > CIRCLE_FILES_MAX && circle[0] == *file).then(|| {
            let found = format!(
                "{} files import each other: {}",
                circle.len(),
                circle.join(" ")
            );
            Complaint::new(
                file,
                0,
                found,
                "move what they share into a file that imports none of them",
            )
        })
    };
    modules.values().filter_map(complaint).collect()
}

fn module(source: &Source) -> Option<(ItemPath, Module<'_>)> {
    let (folder, rest) = source
        .path
        .strip_prefix("crates/")?
        .strip_suffix(".rs")?
        .split_once("/src/")?;
    let parts = rest
        .split('/')
        .filter(|part| !["mod", "lib"].contains(part));
    let mut module = Module {
        file: &source.path,
        used: Vec::new(),
        imported: Vec::new(),
    };
    let mut lines = source.own().map(|(_, line)| line.trim_start());
    while let Some(line) = lines.next() {
        let item = without_visibility(line);
        if let Some(first_line) = item.strip_prefix("use ") {
            let paths = expand(&whole_statement(first_line, &mut lines));
            let is_private = item == line;
            if is_private {
                module.used.extend(paths.clone());
            }
            module.imported.extend(paths);
        } else if item.contains("::") {
            module.used.extend(
                outside_strings_and_comment(item)
                    .into_iter()
                    .flat_map(paths_in),
            );
        }
    }
    Some((
        [folder]
            .into_iter()
            .chain(parts)
            .map(str::to_owned)
            .collect(),
        module,
    ))
}

/// Removes `pub`, `pub(crate)` and so on from the start of a line.
fn without_visibility(line: &str) -> &str {
    if line.starts_with("pub(") {
        return line.split_once(") ").map_or(line, |(_, item)| item);
    }
    line.strip_prefix("pub ").unwrap_or(line)
}

/// Joins the lines of a statement, up to its semicolon.
fn whole_statement<'a>(first_line: &'a str, lines: impl Iterator<Item = &'a str>) -> String {
    let mut statement = String::new();
    for line in std::iter::once(first_line).chain(lines) {
        if let Some((end, _)) = line.split_once(';') {
            statement.push_str(end);
            break;
        }
        statement.push_str(line);
        statement.push(' ');
    }
    statement
}

fn outside_strings_and_comment(line: &str) -> Vec<&str> {
    let mut pieces = Vec::new();
    let mut rest = line;
    while let Some((before, quoted)) = rest.split_once('"')
        && !before.contains("//")
        && let Some((_, after)) = quoted.split_once('"')
    {
        pieces.push(before);
        rest = after;
    }
    pieces.extend(rest.split("//").next());
    pieces
}

/// The paths with at least two parts: `f(a::b, c)` gives `a::b`.
fn paths_in(code: &str) -> Vec<ItemPath> {
    code.split(|c: char| !c.is_alphanumeric() && c != '_' && c != ':')
        .map(|word| word.trim_matches(':'))
        .filter(|word| word.contains("::"))
        .map(|path| path.split("::").map(str::to_owned).collect())
        .collect()
}

/// `a::{b, c::d as e}` gives `a::b` and `a::c::d`.
fn expand(tree: &str) -> Vec<ItemPath> {
    let mut prefixes = Vec::<ItemPath>::new();
    let mut all = Vec::new();
    for piece in tree.split_inclusive(['{', ',', '}']) {
        let name = piece
            .trim_end_matches(['{', ',', '}'])
            .split_whitespace()
            .next();
        let mut path = prefixes.last().cloned().unwrap_or_default();
        path.extend(
            name.unwrap_or_default()
                .split_terminator("::")
                .map(str::to_owned),
        );
        if piece.ends_with('{') {
            prefixes.push(path);
        } else if name.is_some() {
            all.push(path);
        }
        prefixes.pop_if(|_| piece.ends_with('}'));
    }
    all
}

/// The file that defines an item; none if it is in another crate.
fn resolve<'a>(
    modules: &Modules<'a>,
    from: &[String],
    path: &[String],
    depth: usize,
) -> Option<&'a str> {
    let mut at = from.to_vec();
    for (number, part) in path.iter().enumerate() {
        match part.as_str() {
            "crate" => at.truncate(1),
            "super" => drop(at.pop()),
            "self" => {}
            _ if modules.contains_key(&[&at, &path[number..=number]].concat()) => {
                at.push(part.clone())
            }
            _ => match modules
                .get(&at)?
                .imported
                .iter()
                .find(|it| it.last() == Some(part))
            {
                Some(import) if depth < RE_EXPORTS_MAX => {
                    return resolve(
                        modules,
                        &at,
                        &[import, &path[number + 1..]].concat(),
                        depth + 1,
                    );
                }
                _ if number == 0 => return None,
                _ => break,
            },
        }
    }
    modules.get(&at).map(|module| module.file)
}

fn reach<'a>(imports: &BTreeMap<&str, BTreeSet<&'a str>>, file: &'a str) -> BTreeSet<&'a str> {
    let mut open = vec![file];
    let mut reached = BTreeSet::new();
    while let Some(next) = open.pop() {
        open.extend(imports[next].iter().filter(|it| reached.insert(**it)));
    }
    reached
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn six_files_form_a_circle_by_any_kind_of_import() {
        let circles = |last: &str| {
            let files = [
                ("lib", "pub use self::a::A;"),
                ("a", "use crate::{b::{self, B as C}, Other};"),
                ("b/mod", "fn f() { c::f() }"),
                ("b/c", "use super::super::d::*;"),
                ("d", "type D = crate::e::E;"),
                ("e", "use super::f::{\n    F,\n};"),
                ("f", last),
            ];
            judge(&files.map(|(name, text)| Source::new(&format!("crates/x/src/{name}.rs"), text)))
                .len()
        };
        for closing in [
            "use crate::A;",
            r#"f("//", crate::A::<u8>::new())"#,
            "pub(crate) a: crate::A,",
        ] {
            assert_eq!(circles(closing), 1, "{closing}");
        }
        for harmless in [
            "use crate::b::B;",
            "pub use crate::A;",
            "pub(crate) use crate::A;",
            "// crate::A",
            r#"f("crate::A") // "a" crate::A"#,
            "use a::A;",
        ] {
            assert_eq!(circles(harmless), 0, "{harmless}");
        }
    }
}
