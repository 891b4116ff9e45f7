//! The random choices of a drill. The same seed gives the same choices.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};

pub struct SeededRng(DefaultHasher);

impl SeededRng {
    pub fn new(seed: u64) -> SeededRng {
        let mut hasher = DefaultHasher::new();
        seed.hash(&mut hasher);
        SeededRng(hasher)
    }

    pub fn below(&mut self, count: usize) -> usize {
        count.hash(&mut self.0);
        usize::try_from(self.0.finish() % count as u64).expect("it is small")
    }

    pub fn one_in(&mut self, count: usize) -> bool {
        self.below(count) == 0
    }

    pub fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())].clone()
    }
}
