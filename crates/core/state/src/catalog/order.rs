//! The sort orders of the tables of instances and checks.

use std::cmp::Ordering;

use super::rows::{CheckRow, ServiceRow};
use crate::ids::NodeName;
use crate::table::Order;

/// A name that compares as if it were in lower case, without allocating a lowercase copy.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Folded<'a>(pub &'a str);

impl Ord for Folded<'_> {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        // Most comparisons are between rows of the same node or service, so test for that first.
        if self.0 == other.0 {
            return Ordering::Equal;
        }
        let mut other_bytes = other.0.bytes();
        for left in self.0.bytes() {
            let Some(right) = other_bytes.next() else {
                break;
            };
            if !(left | right).is_ascii() {
                return compare_unicode(self.0, other.0);
            }
            if left != right && !left.eq_ignore_ascii_case(&right) {
                return left.to_ascii_lowercase().cmp(&right.to_ascii_lowercase());
            }
        }
        self.0.len().cmp(&other.0.len())
    }
}

#[cold]
fn compare_unicode(one: &str, other: &str) -> Ordering {
    NodeName::from(one)
        .folded()
        .cmp(&NodeName::from(other).folded())
}

impl PartialOrd for Folded<'_> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Folded<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Folded<'_> {}

/// Defines a unit struct that implements `Order`, from a closure that returns a row's sort key.
macro_rules! order {
    ($name:ident, |$argument:ident: $row:ty| -> $key:ty $fields:block) => {
        #[derive(Clone, Debug, Default)]
        pub(crate) struct $name;

        impl Order for $name {
            type Row = $row;
            type Key<'a> = $key;

            fn key($argument: &$row) -> Self::Key<'_> $fields

            #[inline]
            fn compare(key: Self::Key<'_>, row: &$row) -> Ordering {
                key.cmp(&Self::key(row))
            }
        }
    };
}

order!(ByNode, |row: ServiceRow| -> (Folded<'a>, &'a str) {
    (Folded(row.node.as_str()), row.id.as_str())
});

order!(
    ByService,
    |row: ServiceRow| -> (Folded<'a>, Folded<'a>, &'a str) {
        (
            Folded(row.service.as_str()),
            Folded(row.node.as_str()),
            row.id.as_str(),
        )
    }
);

order!(ChecksByNode, |row: CheckRow| -> (Folded<'a>, &'a str) {
    (Folded(row.node.as_str()), row.id.as_str())
});

order!(
    ByInstance,
    |row: CheckRow| -> (Folded<'a>, &'a str, &'a str) {
        (
            Folded(row.node.as_str()),
            row.service_id.as_str(),
            row.id.as_str(),
        )
    }
);

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #[test]
        fn names_compare_like_their_folded_forms(names in ["[aAk_äÄΣσςǅ\u{212a}]{0,3}"; 8]) {
            for (one, other) in names.iter().flat_map(|it| names.iter().map(move |to| (it, to))) {
                let fold = |name: &str| NodeName::from(name).folded();
                assert_eq!(Folded(one).cmp(&Folded(other)), fold(one).cmp(&fold(other)));
            }
        }
    }
}
