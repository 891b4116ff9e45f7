//! Runs the independent cases of one test at the same time.

/// Checks each case on a thread of its own, and fails if any of them fails.
///
/// Tests start in alphabetical order. Use this for a slow one near the end, whose cases would
/// otherwise wait one after the other on an idle machine.
pub fn in_parallel<T: Copy + Send>(cases: &[T], check: fn(T)) {
    std::thread::scope(|scope| {
        for &case in cases {
            scope.spawn(move || check(case));
        }
    });
}
