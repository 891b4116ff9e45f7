//! Lists the files of the web UI for `src/ui/files.rs`, so that a new one needs no line of Rust.
//! The UI's own modules become one file, and they and the styles lose their comments: see
//! docs/adr/0021-web-ui.md.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::{env, fs};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

const MAIN: &str = "src/app.js";
/// It imports the libraries, and stays a file of its own.
const LIBRARIES: &str = "src/lib.js";

fn main() -> Result<()> {
    let ui = Path::new(&env::var("CARGO_MANIFEST_DIR")?).join("../../../ui").canonicalize()?;
    let out = PathBuf::from(env::var("OUT_DIR")?);
    let mut files = Vec::new();
    for part in ["index.html", "src", "vendor"] {
        println!("cargo::rerun-if-changed={}", ui.join(part).display());
        collect(ui.join(part), &mut files)?;
    }
    files.sort();
    let code = "import * as libraries from './lib.js';\nconst modules = [libraries];\n".to_owned();
    let mut bundle = Bundle { code, modules: vec![ui.join(LIBRARIES)] };
    bundle.add(&ui.join(MAIN), 0)?;
    fs::write(out.join("app.js"), &bundle.code)?;
    let mut list = format!("&[({MAIN:?}, include_bytes!({:?})),", out.join("app.js"));
    for file in files.iter().filter(|file| !bundle.modules[1..].contains(file)) {
        let path = file.strip_prefix(&ui)?;
        let served = match path.to_str().filter(|_| file.extension() == Some("css".as_ref())) {
            Some(path) => {
                let name = &path.replace('/', "-");
                let text = without_comments(&fs::read_to_string(file)?, "/*");
                let lines = text.lines().map(str::trim).filter(|line| !line.is_empty());
                let text = Vec::from_iter(lines).join("\n").replace(";\n}", "}");
                fs::write(out.join(name), text.replace(";\n", ";").replace(" {\n", "{"))?;
                out.join(name)
            }
            None => file.clone(),
        };
        write!(list, "({path:?}, include_bytes!({served:?})),")?;
    }
    Ok(fs::write(out.join("ui_files.rs"), list + "]")?)
}

fn collect(path: PathBuf, files: &mut Vec<PathBuf>) -> Result<()> {
    if path.is_dir() {
        return fs::read_dir(path)?.try_for_each(|entry| collect(entry?.path(), files));
    }
    // Types and licences are not for browsers.
    if path.extension().is_some_and(|ending| ending != "ts" && ending != "txt") {
        files.push(path);
    }
    Ok(())
}

/// Each module is a block, after those that it imports. It leaves its exports in an array.
struct Bundle {
    code: String,
    modules: Vec<PathBuf>,
}

impl Bundle {
    /// Returns the place of the module in that array.
    fn add(&mut self, file: &Path, depth: usize) -> Result<usize> {
        if let Some(place) = self.modules.iter().position(|known| known == file) {
            return Ok(place);
        }
        let refuse = |why: &str| format!("{}: {why}; see ui/README.md", file.display());
        if depth > 50 {
            return Err(refuse("modules import each other").into());
        }
        let (mut block, mut exports) = (String::new(), Vec::new());
        let text = without_comments(&fs::read_to_string(file)?, "/**");
        let mut lines = text.lines().map(str::trim).filter(|line| !line.starts_with("//"));
        while let Some(line) = lines.next() {
            if let Some(start) = line.strip_prefix("import ") {
                let mut import = start.to_owned();
                while !import.ends_with(';') {
                    import += lines.next().ok_or_else(|| refuse(line))?;
                }
                let parts = import.strip_suffix("';").and_then(|it| it.split_once("} from '"));
                let (names, from) = parts.ok_or_else(|| refuse(line))?;
                let place = self.add(&file.with_file_name(from).canonicalize()?, depth + 1)?;
                writeln!(block, "const {}}} = modules[{place}];", names.replace(" as ", ": "))?;
            } else if let Some(declared) = line.strip_prefix("export ") {
                let kinds = ["const ", "function ", "async function ", "class "];
                let rest = kinds.iter().find_map(|kind| declared.strip_prefix(kind));
                exports.extend(rest.ok_or_else(|| refuse(line))?.split([' ', '(']).next());
                writeln!(block, "{declared}")?;
            } else if !line.is_empty() {
                writeln!(block, "{line}")?;
            }
        }
        writeln!(self.code, "{{\n{block}modules.push({{ {} }});\n}}", exports.join(", "))?;
        self.modules.push(file.to_owned());
        Ok(self.modules.len() - 1)
    }
}

fn without_comments(text: &str, start: &str) -> String {
    let mut parts = text.split(start);
    let first = parts.next().into_iter();
    first.chain(parts.map(|part| part.split_once("*/").map_or(part, |(_, code)| code))).collect()
}
