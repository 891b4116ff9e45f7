//! The sort orders of the catalog's tables of service instances and checks. The names of nodes and
//! services are compared without regard to case, and ids exactly.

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
            if !left.is_ascii() || !right.is_ascii() {
                return compare_unicode(self.0, other.0);
            }
            if left != right && !left.eq_ignore_ascii_case(&right) {
                return left.to_ascii_lowercase().cmp(&right.to_ascii_lowercase());
            }
        }
        // One name is a prefix of the other, apart from case.
        self.0.len().cmp(&other.0.len())
    }
}

/// Compares lowercase copies of two names, which is needed if one of them is not ASCII.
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

/// Orders service instances by node, and then by id.
#[derive(Clone, Debug, Default)]
pub(crate) struct ByNode;

impl Order for ByNode {
    type Row = ServiceRow;
    type Key<'a> = (Folded<'a>, &'a str);

    fn key(row: &ServiceRow) -> Self::Key<'_> {
        (Folded(row.node.as_str()), row.id.as_str())
    }

    #[inline]
    fn compare(key: Self::Key<'_>, row: &ServiceRow) -> Ordering {
        key.cmp(&Self::key(row))
    }
}

/// Orders service instances by service name, then by node, and then by id.
#[derive(Clone, Debug, Default)]
pub(crate) struct ByService;

impl Order for ByService {
    type Row = ServiceRow;
    type Key<'a> = (Folded<'a>, Folded<'a>, &'a str);

    fn key(row: &ServiceRow) -> Self::Key<'_> {
        (
            Folded(row.service.as_str()),
            Folded(row.node.as_str()),
            row.id.as_str(),
        )
    }

    #[inline]
    fn compare(key: Self::Key<'_>, row: &ServiceRow) -> Ordering {
        key.cmp(&Self::key(row))
    }
}

/// Orders checks by node, and then by id.
#[derive(Clone, Debug, Default)]
pub(crate) struct ChecksByNode;

impl Order for ChecksByNode {
    type Row = CheckRow;
    type Key<'a> = (Folded<'a>, &'a str);

    fn key(row: &CheckRow) -> Self::Key<'_> {
        (Folded(row.node.as_str()), row.id.as_str())
    }

    #[inline]
    fn compare(key: Self::Key<'_>, row: &CheckRow) -> Ordering {
        key.cmp(&Self::key(row))
    }
}

/// Orders checks by node, then by the id of their service instance, and then by their own id.
#[derive(Clone, Debug, Default)]
pub(crate) struct ByInstance;

impl Order for ByInstance {
    type Row = CheckRow;
    type Key<'a> = (Folded<'a>, &'a str, &'a str);

    fn key(row: &CheckRow) -> Self::Key<'_> {
        (
            Folded(row.node.as_str()),
            row.service_id.as_str(),
            row.id.as_str(),
        )
    }

    #[inline]
    fn compare(key: Self::Key<'_>, row: &CheckRow) -> Ordering {
        key.cmp(&Self::key(row))
    }
}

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
