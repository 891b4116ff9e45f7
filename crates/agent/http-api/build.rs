//! Generates the list of the web UI's files for `src/ui/files.rs`, so that adding a file needs no
//! change to Rust code. The UI's own modules are bundled into one script, plus one for each page
//! that is loaded on demand. Comments are stripped from scripts and style sheets.
//! See docs/adr/0021-web-ui.md.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::path::{Path, PathBuf};
use std::{env, fs};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

const MAIN: &str = "src/app.js";
/// The module that imports the third-party libraries. It is served separately, not bundled.
const LIBRARIES: &str = "src/lib.js";
/// The folder of the web UI's Chinese translations. Its files are served individually, so that a
/// browser fetches them only when it needs them.
const TRANSLATIONS: &str = "zh/";
/// A chain of imports that is longer than this is taken to be a cycle.
const IMPORT_DEPTH_MAX: usize = 50;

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

    // The list is Rust code: a slice with the path and the content of each served file.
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
    // The files that are in no bundle are served one by one.
    for file in &files {
        let path = file.strip_prefix(&ui)?;
        let is_style_sheet = file.extension() == Some("css".as_ref());
        let served = match path.to_str() {
            Some(path) if is_style_sheet => {
                let served = out.join(path.replace('/', "-"));
                fs::write(&served, minify_css(&fs::read_to_string(file)?))?;
                served
            }
            _ => file.clone(),
        };
        write!(list, "({path:?}, include_bytes!({served:?})),")?;
    }
    Ok(fs::write(out.join("ui_files.rs"), list + "]")?)
}

fn minify_css(css: &str) -> String {
    let css = without_comments(css, "/*");
    let lines: Vec<_> = css
        .lines()
        .map(str::trim)
        .filter(|line| !line.is_empty())
        .collect();
    lines
        .join("\n")
        .replace(";\n}", "}")
        .replace(";\n", ";")
        .replace(" {\n", "{")
}

/// Adds the files at or below `path` that browsers need to `files`.
fn collect(path: PathBuf, files: &mut Vec<PathBuf>) -> Result<()> {
    // On some file systems, macOS stores the attributes of `a.css` in a file `._a.css`.
    if path
        .file_name()
        .is_some_and(|name| name.as_encoded_bytes().starts_with(b"._"))
    {
        return Ok(());
    }
    if path.is_dir() {
        for entry in fs::read_dir(path)? {
            collect(entry?.path(), files)?;
        }
        return Ok(());
    }
    // Type declarations (`.ts`) and licences (`.txt`) are not served.
    if path
        .extension()
        .is_some_and(|extension| extension != "ts" && extension != "txt")
    {
        files.push(path);
    }
    Ok(())
}

/// A bundle of modules that is served as one file, at the path of its entry module.
struct Script {
    path: String,
    code: String,
    /// The files of the modules that are bundled into `code`.
    sources: Vec<PathBuf>,
}

/// Builds the main script, and one script for each page that is loaded on demand.
///
/// The generated JavaScript keeps the exports of each module in an array, `modules`, and imports
/// refer to positions in it. `Bundle::modules` lists the source files in the same order: first the
/// libraries, then the main script's modules, and then those that a page adds.
fn scripts(ui: &Path) -> Result<Vec<Script>> {
    let prelude = "import * as libraries from './lib.js';\nconst modules = [libraries];\n";
    let mut main = Bundle::new(ui, prelude.to_owned(), vec![ui.join(LIBRARIES)]);
    main.add_entry(&ui.join(MAIN))?;
    // The main script exports an array of shared modules, under a name that contains its hash.
    // After an upgrade, a browser tab that still runs the old main script then fails to load a new
    // page script, instead of mixing code from two versions.
    let mut hasher = DefaultHasher::new();
    main.code.hash(&mut hasher);
    let export_name = format!("modules_{:x}", hasher.finish());
    let code = format!("{}export {{ modules as {export_name} }};\n", main.code);
    // Skip the first module, `src/lib.js`: the main script only imports that file, so it must still
    // be served separately.
    let library_count = 1;
    let sources = main.modules[library_count..].to_vec();
    let mut scripts = vec![Script {
        path: MAIN.to_owned(),
        code,
        sources,
    }];

    for path in main
        .on_demand
        .iter()
        .filter(|path| !path.starts_with(TRANSLATIONS))
    {
        let prelude = page_prelude(path, &export_name);
        let mut page = Bundle::new(ui, prelude, main.modules.clone());
        page.add_entry(&ui.join("src").join(path))?;
        // `page` is the bundle for a UI page that is loaded on demand. Keep only the modules that
        // it adds to the main script's modules. The last added one is the page's entry module,
        // whose exports the script generated below passes on.
        let sources = page.modules.split_off(main.modules.len());
        let shares_module = scripts
            .iter()
            .flat_map(|script| &script.sources)
            .any(|file| sources.contains(file));
        if sources.is_empty() || shares_module || !page.on_demand.is_empty() {
            let reason = "it shares a module with another script, or has an `import()` of its own";
            return Err(format!("{path} cannot be loaded on demand: {reason}").into());
        }
        let code = format!(
            "{}export const {{ {} }} = modules.at(-1);\n",
            page.code, page.last_exports
        );
        scripts.push(Script {
            path: format!("src/{path}"),
            code,
            sources,
        });
    }
    Ok(scripts)
}

/// Returns the first lines of the page script at `path`. They import the array of shared modules,
/// which the main script exports as `export_name`.
fn page_prelude(path: &str, export_name: &str) -> String {
    let to_src = "../".repeat(path.matches('/').count());
    format!(
        "import {{ {export_name} }} from './{to_src}app.js';\n\
         const modules = [...{export_name}];\n"
    )
}

/// Joins JavaScript modules into one script. Each module becomes a block that follows the modules
/// it imports, and pushes its exports onto the script's `modules` array.
struct Bundle {
    src: PathBuf,
    code: String,
    /// The source file of each element of the generated script's `modules` array, in the same
    /// order.
    modules: Vec<PathBuf>,
    /// The comma-separated exports of the JavaScript module that was most recently appended to
    /// `code`.
    last_exports: String,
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
            last_exports: String::new(),
            on_demand: BTreeSet::new(),
        }
    }

    /// Adds the module at which the script starts, and everything that it imports.
    fn add_entry(&mut self, file: &Path) -> Result<()> {
        let depth = 0;
        self.add(file, depth)?;
        Ok(())
    }

    /// Adds a module and its imports, and returns its index in the script's `modules` array.
    /// `depth` is the number of imports that have led to this module.
    fn add(&mut self, file: &Path, depth: usize) -> Result<usize> {
        if let Some(index) = self.modules.iter().position(|added| added == file) {
            return Ok(index);
        }
        let refuse = |reason: &str| format!("{}: {reason}; see ui/README.md", file.display());
        if depth > IMPORT_DEPTH_MAX {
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
                let (names, from) = split_import(&import).ok_or_else(|| refuse(line))?;
                let index = self.add(&file.with_file_name(from).canonicalize()?, depth + 1)?;
                // `import { a as b } from '…';` becomes `const { a: b } = modules[index];`.
                // `names` has the opening brace, and `}}` adds the closing one.
                writeln!(
                    block,
                    "const {}}} = modules[{index}];",
                    names.replace(" as ", ": ")
                )?;
            } else if let Some(declared) = line.strip_prefix("export ") {
                exports.push(declared_name(declared).ok_or_else(|| refuse(line))?);
                writeln!(block, "{declared}")?;
            } else if !line.is_empty() {
                writeln!(block, "{line}")?;
            }
        }

        self.last_exports = exports.join(", ");
        writeln!(
            self.code,
            "{{\n{block}modules.push({{ {} }});\n}}",
            self.last_exports
        )?;
        self.modules.push(file.to_owned());
        Ok(self.modules.len() - 1)
    }

    /// Records the target of each dynamic `import('…')`, and makes its path relative to the bundle.
    fn relocate_imports(&mut self, file: &Path, text: &str) -> Result<String> {
        let mut relocated = String::new();
        let mut rest = text;
        while let Some((before, call)) = rest.split_once("import('") {
            let (from, after) = call.split_once('\'').ok_or("a path has no closing quote")?;
            let missing = |error| format!("{}: cannot import {from}: {error}", file.display());
            let target = file.with_file_name(from).canonicalize().map_err(missing)?;
            let path = target.strip_prefix(&self.src)?.display().to_string();
            write!(relocated, "{before}import('./{path}'")?;
            self.on_demand.insert(path);
            rest = after;
        }
        Ok(relocated + rest)
    }
}

/// Splits `{ a, b } from './file.js';` at its closing brace. Returns the text before that brace,
/// `{ a, b `, and the path.
fn split_import(import: &str) -> Option<(&str, &str)> {
    import.strip_suffix("';")?.split_once("} from '")
}

/// Returns the name that a line declares, or `None` unless it is a constant, function or class.
fn declared_name(line: &str) -> Option<&str> {
    let kinds = ["const ", "function ", "async function ", "class "];
    let rest = kinds.iter().find_map(|kind| line.strip_prefix(kind))?;
    Some(rest.split_once([' ', '(']).map_or(rest, |(name, _)| name))
}

/// Removes the block comments that begin with `start`.
fn without_comments(text: &str, start: &str) -> String {
    let mut parts = text.split(start);
    let mut code = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let after_comment = part.split_once("*/").map_or(part, |(_, after)| after);
        code.push_str(after_comment);
    }
    code
}
