//! Suggestions for a mistyped name. A typo changes only a few characters, so the name that the user
//! meant is probably the known one that takes the fewest edits to reach.

/// The known names whose edit distance is at most half of the word's length, the nearest first.
/// Case does not count.
pub fn nearest<'a>(word: &str, known: impl IntoIterator<Item = &'a str>) -> Vec<&'a str> {
    let lower = word.to_lowercase();
    let distance_max = lower.chars().count().div_ceil(2);
    let with_distance = |name: &'a str| (edit_distance(&lower, &name.to_lowercase()), name);
    let mut found: Vec<(usize, &str)> = known.into_iter().map(with_distance).collect();
    found.retain(|(distance, _)| *distance <= distance_max);
    found.sort_by_key(|(distance, _)| *distance);
    found.into_iter().map(|(_, name)| name).collect()
}

/// How many characters must be inserted, removed, replaced, or swapped with the next one to turn
/// one text into the other.
pub fn edit_distance(from: &str, to: &str) -> usize {
    let start = |name: &str| String::from_iter(name.chars().take(NAME_CHARS_MAX));
    strsim::osa_distance(&start(from), &start(to))
}

/// Only the start of longer names is compared: the time grows with the square of the length.
const NAME_CHARS_MAX: usize = 100;
