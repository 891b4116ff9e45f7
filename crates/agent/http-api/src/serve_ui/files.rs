//! Finds the files of the UI, which are either embedded in the binary or in `ui_config.dir`.
//! Invariant: no path leads to a hidden file, or out of that directory.

use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use hyper::header::HeaderValue;
use tribune_base::task::spawn_blocking;

use crate::HttpError;

/// The path and the content of each embedded file. `build.rs` generates the list.
static EMBEDDED: &[(&str, &[u8])] = include!(concat!(env!("OUT_DIR"), "/ui_files.rs"));

/// The largest file that is served from `ui_config.dir`. It is far more than any UI script needs.
const FILE_BYTES_MAX: u64 = 16 * 1024 * 1024;

/// The content type for each file extension. Files with other extensions are not served.
const TYPES: [(&str, &str); 7] = [
    ("html", "text/html; charset=utf-8"),
    ("js", "text/javascript; charset=utf-8"),
    ("css", "text/css; charset=utf-8"),
    ("svg", "image/svg+xml"),
    ("png", "image/png"),
    ("ico", "image/x-icon"),
    ("woff2", "font/woff2"),
];

/// Returns the content type and the content of a file in `dir`, or of an embedded file if `dir` is
/// empty.
///
/// # Errors
/// If the file exists and cannot be read.
pub(super) async fn find(dir: &str, path: &str) -> Result<Option<(HeaderValue, Bytes)>, HttpError> {
    let extension = path.rsplit_once('.').map(|(_, extension)| extension);
    let Some((_, content_type)) = TYPES.iter().find(|(served, _)| Some(*served) == extension)
    else {
        return Ok(None);
    };
    let bytes = if dir.is_empty() {
        EMBEDDED
            .iter()
            .find(|(name, _)| *name == path)
            .map(|(_, bytes)| Bytes::from_static(bytes))
    } else {
        let dir = PathBuf::from(dir);
        let file = path.to_owned();
        let task_result = spawn_blocking(move || read(&dir, &file)).await;
        let to_http_error =
            |error| HttpError::internal(format!("cannot read {path:?} of the UI: {error}"));
        let read_result = task_result.map_err(io::Error::other).flatten();
        read_result.map_err(to_http_error)?
    };
    Ok(bytes.map(|bytes| (HeaderValue::from_static(content_type), bytes)))
}

/// Reads a file in `dir`. Returns `None` if it is missing or hidden, or lies outside `dir`.
fn read(dir: &Path, path: &str) -> io::Result<Option<Bytes>> {
    let is_forbidden = |name: &str| name.is_empty() || name.starts_with('.');
    if path.split('/').any(is_forbidden) {
        return Ok(None);
    }
    let (Ok(dir), Ok(file)) = (dir.canonicalize(), dir.join(path).canonicalize()) else {
        return Ok(None);
    };
    if !file.starts_with(dir) || !file.is_file() {
        return Ok(None);
    }
    let mut bytes = Vec::new();
    std::fs::File::open(file)?
        .take(FILE_BYTES_MAX + 1)
        .read_to_end(&mut bytes)?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(io::Error::other(format!(
            "it is larger than {FILE_BYTES_MAX} bytes"
        )));
    }
    Ok(Some(bytes.into()))
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use flate2::Compression;
    use flate2::write::GzEncoder;

    use super::*;

    fn compressed_bytes(is_wanted: impl Fn(&str) -> bool) -> usize {
        let compressed = |bytes: &[u8]| {
            let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
            encoder.write_all(bytes).unwrap();
            encoder.finish().unwrap().len()
        };
        let files = EMBEDDED.iter().filter(|(path, _)| is_wanted(path));
        files.map(|(_, bytes)| compressed(bytes)).sum()
    }

    fn embedded(path: &str) -> Option<&'static str> {
        let (_, bytes) = EMBEDDED.iter().find(|(name, _)| *name == path)?;
        Some(str::from_utf8(bytes).unwrap())
    }

    fn loaded_on_demand() -> impl Iterator<Item = String> {
        let calls = embedded("src/app.js").unwrap().split("import('").skip(1);
        calls.map(|call| call.split_once('\'').unwrap().0.replacen("./", "src/", 1))
    }

    #[test]
    fn what_is_loaded_on_demand_is_in_the_program() {
        let paths = Vec::from_iter(loaded_on_demand());
        assert!(
            paths.iter().any(|path| path == "src/pages/access.js"),
            "{paths:?}"
        );
        for path in paths {
            assert!(embedded(&path).is_some(), "{path}");
        }
    }

    #[test]
    fn the_first_page_load_and_what_is_loaded_later_stay_small() {
        let is_translation = |path: &str| path.starts_with("src/zh/");
        let is_layout_library = |path: &str| path == "vendor/dagre.js";
        let is_yaml_parser = |path: &str| path == "vendor/yaml.js";
        let is_page = |path: &str| !is_translation(path) && loaded_on_demand().any(|to| to == path);
        let first_load = compressed_bytes(|path| {
            !is_translation(path)
                && !is_layout_library(path)
                && !is_yaml_parser(path)
                && !is_page(path)
        });
        assert!(
            (20_000..=110_000).contains(&first_load),
            "the first load: {first_load}"
        );
        let pages = compressed_bytes(is_page);
        assert!(
            (1..=30_000).contains(&pages),
            "the pages that are loaded on demand: {pages}"
        );
        let translations = compressed_bytes(is_translation);
        assert!(
            (1..=40_000).contains(&translations),
            "the translations: {translations}"
        );
        let library = compressed_bytes(is_layout_library);
        assert!(
            (1..=20_000).contains(&library),
            "the layout library: {library}"
        );
        let parser = compressed_bytes(is_yaml_parser);
        assert!((1..=25_000).contains(&parser), "the YAML parser: {parser}");
    }

    #[test]
    fn no_path_leads_out_of_the_folder_or_to_a_hidden_file() {
        let top = tempfile::tempdir().unwrap();
        let dir = top.path().join("ui");
        std::fs::create_dir(&dir).unwrap();
        for name in ["secret.js", "ui/app.js", "ui/.hidden.js"] {
            std::fs::write(top.path().join(name), name).unwrap();
        }
        std::os::unix::fs::symlink(top.path().join("secret.js"), dir.join("link.js")).unwrap();
        assert_eq!(read(&dir, "app.js").unwrap().unwrap(), "ui/app.js");
        let absolute = top.path().join("secret.js").display().to_string();
        for path in ["../secret.js", ".hidden.js", "link.js", &absolute, "a\0.js"] {
            assert_eq!(read(&dir, path).unwrap(), None, "{path}");
        }
    }
}
