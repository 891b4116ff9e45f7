//! Lists the files of the web UI for `src/ui/files.rs`, so that a new one needs no line of Rust.
//! The UI's own modules become one file, and one more for each page that is loaded on demand. They
//! and the styles lose their comments: see docs/adr/0021-web-ui.md.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::path::{Path, PathBuf};
use std::{env, fs};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

const MAIN: &str = "src/app.js";
/// It imports the libraries, and stays a file of its own.
const LIBRARIES: &str = "src/lib.js";

fn main() -> Result<()> {
    let ui = Path::new(&env::var("CARGO_MANIFEST_DIR")?)
        .join("../../../ui")
        .canonicalize()?;
    let out = PathBuf::from(env::var("OUT_DIR")?);
    let mut files = Vec::new();
    for part in ["index.html", "src", "vendor"] {
        println!("cargo::rerun-if-changed={}", ui.join(part).display());
        collect(ui.join(part), &mut files)?;
    }
    files.sort();
    let mut list = "&[".to_owned();
    for Script {
        path,
        code,
        sources,
    } in scripts(&ui)?
    {
        let served = out.join(path.replace('/', "-"));
        fs::write(&served, code)?;
        write!(list, "({path:?}, include_bytes!({served:?})),")?;
        files.retain(|file| !sources.contains(file));
    }
    for file in &files {
        let path = file.strip_prefix(&ui)?;
        let served = match path
            .to_str()
            .filter(|_| file.extension() == Some("css".as_ref()))
        {
            Some(path) => {
                let name = &path.replace('/', "-");
                let text = without_comments(&fs::read_to_string(file)?, "/*");
                let lines = text.lines().map(str::trim).filter(|line| !line.is_empty());
                let text = Vec::from_iter(lines).join("\n").replace(";\n}", "}");
                fs::write(
                    out.join(name),
                    text.replace(";\n", ";").replace(" {\n", "{"),
                )?;
                out.join(name)
            }
            None => file.clone(),
        };
        write!(list, "({path:?}, include_bytes!({served:?})),")?;
    }
    Ok(fs::write(out.join("ui_files.rs"), list + "]")?)
}

fn collect(path: PathBuf, files: &mut Vec<PathBuf>) -> Result<()> {
    // On some disks, macOS keeps the attributes of `a.css` in `._a.css`.
    if path
        .file_name()
        .is_some_and(|name| name.as_encoded_bytes().starts_with(b"._"))
    {
        return Ok(());
    }
    if path.is_dir() {
        return fs::read_dir(path)?.try_for_each(|entry| collect(entry?.path(), files));
    }
    // Types and licences are not for browsers.
    if path
        .extension()
        .is_some_and(|ending| ending != "ts" && ending != "txt")
    {
        files.push(path);
    }
    Ok(())
}

/// Modules that are served as one file, at the path of the one that imports the others.
struct Script {
    path: String,
    code: String,
    sources: Vec<PathBuf>,
}

/// The script of the first page load, and one for each page that it loads on demand.
fn scripts(ui: &Path) -> Result<Vec<Script>> {
    let start = "import * as libraries from './lib.js';\nconst modules = [libraries];\n";
    let mut main = Bundle::new(ui, start.to_owned(), vec![ui.join(LIBRARIES)]);
    main.add(&ui.join(MAIN), 0)?;
    // A tab that was opened before an upgrade cannot import a newer page: this name differs.
    let mut hasher = DefaultHasher::new();
    main.code.hash(&mut hasher);
    let shared = format!("modules_{:x}", hasher.finish());
    let code = format!("{}export {{ modules as {shared} }};\n", main.code);
    let sources = main.modules[1..].to_vec();
    let mut scripts = vec![Script {
        path: MAIN.to_owned(),
        code,
        sources,
    }];
    for path in main
        .on_demand
        .iter()
        .filter(|path| !path.starts_with("zh/"))
    {
        let up = "../".repeat(path.matches('/').count());
        let start =
            format!("import {{ {shared} }} from './{up}app.js';\nconst modules = [...{shared}];\n");
        let mut page = Bundle::new(ui, start, main.modules.clone());
        page.add(&ui.join("src").join(path), 0)?;
        let sources = page.modules.split_off(main.modules.len());
        let is_repeated = scripts
            .iter()
            .flat_map(|script| &script.sources)
            .any(|file| sources.contains(file));
        if sources.is_empty() || is_repeated || !page.on_demand.is_empty() {
            let why = "it shares a module with another script, or has an `import()` of its own";
            return Err(format!("{path} cannot be loaded on demand: {why}").into());
        }
        let code = format!(
            "{}export const {{ {} }} = modules.at(-1);\n",
            page.code, page.exports
        );
        scripts.push(Script {
            path: format!("src/{path}"),
            code,
            sources,
        });
    }
    Ok(scripts)
}

/// Each module is a block, after those that it imports. It leaves its exports in an array.
struct Bundle {
    src: PathBuf,
    code: String,
    modules: Vec<PathBuf>,
    /// The names that the last added module exports.
    exports: String,
    /// The files that `import()` loads, relative to `src`.
    on_demand: BTreeSet<String>,
}

impl Bundle {
    fn new(ui: &Path, code: String, modules: Vec<PathBuf>) -> Bundle {
        let src = ui.join("src");
        Bundle {
            src,
            code,
            modules,
            exports: String::new(),
            on_demand: BTreeSet::new(),
        }
    }

    /// Returns the place of the module in that array.
    fn add(&mut self, file: &Path, depth: usize) -> Result<usize> {
        if let Some(place) = self.modules.iter().position(|known| known == file) {
            return Ok(place);
        }
        let refuse = |why: &str| format!("{}: {why}; see ui/README.md", file.display());
        if depth > 50 {
            return Err(refuse("modules import each other").into());
        }
        let mut block = String::new();
        let mut exports = Vec::new();
        let text = without_comments(&fs::read_to_string(file)?, "/**");
        let text = self.relocate_imports(file, &text)?;
        let mut lines = text
            .lines()
            .map(str::trim)
            .filter(|line| !line.starts_with("//"));
        while let Some(line) = lines.next() {
            if let Some(start) = line.strip_prefix("import ") {
                let mut import = start.to_owned();
                while !import.ends_with(';') {
                    import += lines.next().ok_or_else(|| refuse(line))?;
                }
                let parts = import
                    .strip_suffix("';")
                    .and_then(|it| it.split_once("} from '"));
                let (names, from) = parts.ok_or_else(|| refuse(line))?;
                let place = self.add(&file.with_file_name(from).canonicalize()?, depth + 1)?;
                writeln!(
                    block,
                    "const {}}} = modules[{place}];",
                    names.replace(" as ", ": ")
                )?;
            } else if let Some(declared) = line.strip_prefix("export ") {
                let kinds = ["const ", "function ", "async function ", "class "];
                let rest = kinds.iter().find_map(|kind| declared.strip_prefix(kind));
                exports.extend(rest.ok_or_else(|| refuse(line))?.split([' ', '(']).next());
                writeln!(block, "{declared}")?;
            } else if !line.is_empty() {
                writeln!(block, "{line}")?;
            }
        }
        self.exports = exports.join(", ");
        writeln!(
            self.code,
            "{{\n{block}modules.push({{ {} }});\n}}",
            self.exports
        )?;
        self.modules.push(file.to_owned());
        Ok(self.modules.len() - 1)
    }

    /// Notes the file of each `import('…')`, and makes its path relative to the joined script.
    fn relocate_imports(&mut self, file: &Path, text: &str) -> Result<String> {
        let mut relocated = String::new();
        let mut rest = text;
        while let Some((before, call)) = rest.split_once("import('") {
            let (from, after) = call.split_once('\'').ok_or("a path has no closing quote")?;
            let missing = |why| format!("{}: cannot import {from}: {why}", file.display());
            let target = file.with_file_name(from).canonicalize().map_err(missing)?;
            let path = target.strip_prefix(&self.src)?.display().to_string();
            write!(relocated, "{before}import('./{path}'")?;
            self.on_demand.insert(path);
            rest = after;
        }
        Ok(relocated + rest)
    }
}

fn without_comments(text: &str, start: &str) -> String {
    let mut parts = text.split(start);
    let first = parts.next().into_iter();
    first
        .chain(parts.map(|part| part.split_once("*/").map_or(part, |(_, code)| code)))
        .collect()
}
