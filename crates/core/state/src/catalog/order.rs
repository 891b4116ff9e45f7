//! The orders of instances and checks in their tables.

use std::cmp::Ordering;

use super::rows::{CheckRow, ServiceRow};
use crate::ids::NodeName;
use crate::table::Order;

/// A name that compares like its folded form, without making a copy of it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Folded<'a>(pub &'a str);

impl Ord for Folded<'_> {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        // Most comparisons are between rows of one node or one service.
        if self.0 == other.0 {
            return Ordering::Equal;
        }
        let mut others = other.0.bytes();
        for own in self.0.bytes() {
            let Some(theirs) = others.next() else { break };
            if !(own | theirs).is_ascii() {
                return compare_unicode(self.0, other.0);
            }
            if own != theirs && !own.eq_ignore_ascii_case(&theirs) {
                return own.to_ascii_lowercase().cmp(&theirs.to_ascii_lowercase());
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

macro_rules! order {
    ($name:ident, |$it:ident: $row:ty| -> $key:ty $fields:block) => {
        #[derive(Clone, Debug, Default)]
        pub(crate) struct $name;

        impl Order for $name {
            type Row = $row;
            type Key<'a> = $key;

            fn key($it: &$row) -> Self::Key<'_> $fields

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
