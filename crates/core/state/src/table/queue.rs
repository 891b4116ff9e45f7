//! A queue whose clones share their memory. It is a [`Table`] whose keys number the items in the
//! order of their arrival.

use std::fmt;

use super::map::{Stored, Table};

/// A queue that clones in O(1).
#[derive(Clone)]
pub(crate) struct Queue<T> {
    items: Table<u64, T>,
    next_key: u64,
}

impl<T: Stored> Queue<T> {
    pub fn push_back(&mut self, item: T) {
        self.items.insert(self.next_key, item);
        self.next_key += 1;
    }

    pub fn pop_front(&mut self) -> Option<T> {
        let (&oldest, _) = self.items.first()?;
        self.items.remove(&oldest)
    }

    /// Iterates over the items, the oldest first.
    pub fn iter(&self) -> impl Iterator<Item = &T> {
        self.items.values()
    }

    pub fn newest_first(&self) -> impl Iterator<Item = &T> {
        self.items.descending().map(|(_, item)| item)
    }
}

impl<T> Default for Queue<T> {
    fn default() -> Self {
        Queue {
            items: Table::default(),
            next_key: 0,
        }
    }
}

impl<T: Stored + fmt::Debug> fmt::Debug for Queue<T> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_list().entries(self.iter()).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn items_leave_in_the_order_of_their_arrival_and_a_clone_keeps_them() {
        let mut queue = Queue::<u32>::default();
        for item in 0..100 {
            queue.push_back(item);
        }
        let published = queue.clone();
        for item in 0..100 {
            assert_eq!(queue.pop_front(), Some(item));
        }
        assert_eq!(queue.pop_front(), None);
        assert!(published.iter().copied().eq(0..100));
        assert!(published.newest_first().copied().eq((0..100).rev()));
    }
}
