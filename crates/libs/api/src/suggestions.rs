//! Suggestions for a mistyped name. A typo changes only a few characters, so the name that the user
//! meant is probably the known one that takes the fewest edits to reach.

/// Returns the known names whose edit distance from `word` is at most half of its length, nearest
/// first. The comparison ignores case.
pub fn nearest<'a>(word: &str, known: impl IntoIterator<Item = &'a str>) -> Vec<&'a str> {
    let lower = word.to_lowercase();
    let distance_max = lower.chars().count().div_ceil(2);

    let mut found: Vec<(usize, &str)> = Vec::new();
    for name in known {
        let distance = edit_distance(&lower, &name.to_lowercase());
        if distance <= distance_max {
            found.push((distance, name));
        }
    }
    found.sort_by_key(|(distance, _)| *distance);
    found.into_iter().map(|(_, name)| name).collect()
}

/// How many characters must be inserted, removed, replaced, or swapped with the next one to turn
/// one string into the other.
pub fn edit_distance(from: &str, to: &str) -> usize {
    let truncate = |name: &str| name.chars().take(NAME_CHARS_MAX).collect::<String>();
    strsim::osa_distance(&truncate(from), &truncate(to))
}

/// Only this many characters of a name are compared, because the time to compute an edit distance
/// grows with the square of the length.
const NAME_CHARS_MAX: usize = 100;
