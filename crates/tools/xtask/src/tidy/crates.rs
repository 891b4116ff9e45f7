//! Rules about whole crates: their lints, and the tests of their examples.

use super::complaint::Complaint;
use super::layers::{Layer, crate_of, is_core};
use super::source::Source;

pub fn judge(files: &[Source]) -> Vec<Complaint> {
    let mut complaints = Vec::new();
    for file in files {
        let needs = |line: &str| {
            let is_missing = !file.text.contains(line);
            is_missing
                .then(|| Complaint::new(&file.path, 1, "it lacks what stands below", line.trim()))
        };
        let Some((folder, name)) = crate_of(&file.path) else {
            continue;
        };
        if name == "Cargo.toml" {
            complaints.extend(untested_examples(file, folder, files));
            complaints.extend(needs("[lints]\nworkspace = true\n"));
        } else if name == "src/lib.rs" {
            if is_core(&file.path) {
                complaints.extend(needs(FORBID_UNSAFE));
            }
            if reads_foreign_bytes(folder) {
                complaints.extend(needs(NO_INDEXING));
            }
        }
    }
    complaints
}

fn files_of<'a>(folder: &str, files: &'a [Source]) -> impl Iterator<Item = &'a Source> {
    files
        .iter()
        .filter(move |file| crate_of(&file.path).is_some_and(|(own, _)| own == folder))
}

/// Starting rustdoc takes seconds, so crates without examples turn their tests off.
fn untested_examples(manifest: &Source, folder: &str, files: &[Source]) -> Option<Complaint> {
    let has_example =
        |file: &Source| file.text.contains("/// ```") || file.text.contains("//! ```");
    let is_off = manifest.text.contains("doctest = false");
    (is_off && files_of(folder, files).any(has_example)).then(|| {
        Complaint::new(
            &manifest.path,
            1,
            "no test runs its examples",
            "remove `doctest = false`",
        )
    })
}

/// True for crates that read requests, packets, files, logs or answers. The command line reads only
/// arguments. `storage` reads with checked calls, but indexes the pages of its disk in memory.
/// `ordering` and `sorted` index only by positions that they compute themselves.
fn reads_foreign_bytes(folder: &str) -> bool {
    Layer::of(folder).is_some_and(|layer| layer <= Layer::Agent)
        && ![
            "core/ordering",
            "core/sorted",
            "core/storage",
            "agent/subprocess",
        ]
        .contains(&folder)
}

const FORBID_UNSAFE: &str = "#![forbid(unsafe_code)]";
/// clippy.toml lets tests index, since their input is known.
const NO_INDEXING: &str = "#![deny(clippy::indexing_slicing, clippy::string_slice)]";
