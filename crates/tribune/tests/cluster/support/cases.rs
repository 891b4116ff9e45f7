//! Runs the independent cases of one test at the same time.

/// Checks each case on a thread of its own, and fails if any of them fails.
///
/// It is for long tests whose names come last. They start last, so their waits would otherwise add
/// up while no other test is left to use the processors.
pub fn in_parallel<T: Copy + Send>(cases: &[T], check: fn(T)) {
    std::thread::scope(|scope| {
        for &case in cases {
            scope.spawn(move || check(case));
        }
    });
}
