//! Builds one page of a list from the tables.

use super::{List, ListQuery, Listed, catalog, keys};
use crate::acl::{Resource, RowFilter};
use crate::store::Tables;

/// Builds the page of a list that `query` asks for. The work for evaluating the query's filter
/// expression is limited, and this returns `None` if the filter exceeds that limit.
pub(crate) fn answer(
    tables: &Tables,
    query: &ListQuery,
    permissions: &RowFilter<'_>,
) -> Option<Listed> {
    let listing = || catalog::Listing::new(&tables.catalog, query, permissions);
    let keys_below = |prefix| {
        tables
            .kv
            .scan(prefix)
            .filter(|row| permissions.shows(Resource::Key, row.key()))
    };
    Some(match &query.list {
        List::Services => Listed::Services(listing().services()?),
        List::FoldedServices => Listed::FoldedServices(listing().folded_services()?),
        List::Instances => Listed::Instances(listing().instances()?),
        List::Nodes => Listed::Nodes(listing().nodes()?),
        List::Checks => Listed::Checks(listing().checks()?),
        List::Keys(prefix) => Listed::Keys(keys::matches(keys_below(prefix), query)),
        List::Folder(prefix) => Listed::Keys(keys::folder(keys_below(prefix), prefix, query)),
    })
}
