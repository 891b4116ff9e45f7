//! One blocking query over two reads.
//!
//! Invariant: a client that waits on the index of the response misses no change of either.

use tribune_cluster::Read;
use tribune_cluster::shared_answer::Rows;
use tribune_state::Query;
use tribune_state::query::TypedQuery;

use crate::meta::Meta;
use crate::options::Options;
use crate::{Api, HttpError};

pub struct Both<A, B> {
    pub first: Rows<A>,
    pub second: Rows<B>,
    /// That of the first read, with an index for both.
    pub meta: Meta,
}

/// Waits as the options say until either answer changes.
///
/// # Errors
/// If one of the reads fails.
pub async fn read_both<A, B>(
    api: &Api,
    first: TypedQuery<A, impl Into<Query>>,
    second: TypedQuery<B, impl Into<Query>>,
    options: &Options,
) -> Result<Both<A, B>, HttpError> {
    let first_query: Query = first.query.into();
    let second_query: Query = second.query.into();
    if options.read.wait.is_some() {
        tokio::select! {
            changed = api.ask(first_query.clone(), options) => changed?,
            changed = api.ask(second_query.clone(), options) => changed?,
        };
    }
    let at_once = Options {
        read: Read {
            wait: None,
            ..options.read.clone()
        },
        ..*options
    };
    let first = Rows::of(api.ask(first_query.clone(), &at_once).await?, first.rows)?;
    let second = Rows::of(api.ask(second_query, &at_once).await?, second.rows)?;
    let first_index = first.shared().answer().index.0;
    let mut index = second.shared().answer().index.0.max(first_index);
    if index > first_index {
        // If the first has changed between the two reads, the client must come back for that.
        let newest = api.ask(first_query, &at_once).await?.answer().index.0;
        if newest > first_index {
            index = index.min(newest - 1);
        }
    }
    let meta = Meta {
        index,
        ..api.meta(first.shared(), options)
    };
    Ok(Both {
        first,
        second,
        meta,
    })
}
