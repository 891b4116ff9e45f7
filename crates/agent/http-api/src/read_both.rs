//! Combines two reads into one blocking query.
//!
//! Invariant: a client that waits on the index of the response misses no change to either read.

use tribune_cluster::Read;
use tribune_cluster::shared_answer::Rows;
use tribune_state::Query;
use tribune_state::query::TypedQuery;

use crate::meta::Meta;
use crate::options::Options;
use crate::{Api, HttpError};

pub struct BothAnswers<A, B> {
    pub first: Rows<A>,
    pub second: Rows<B>,
    /// The metadata for the response headers. It comes from `first`, except for the index, which is
    /// chosen so that a blocking query on it notices a change to either `first` or `second`.
    pub meta: Meta,
}

/// Reads two queries. If `options` has a wait, this first blocks until either answer changes.
///
/// # Errors
/// If one of the reads fails.
pub async fn read_both<A, B>(
    api: &Api,
    first: TypedQuery<A, impl Into<Query>>,
    second: TypedQuery<B, impl Into<Query>>,
    options: &Options,
) -> Result<BothAnswers<A, B>, HttpError> {
    let first_query: Query = first.query.into();
    let second_query: Query = second.query.into();
    if options.read.wait.is_some() {
        // Block until the result of either query changes. The result is discarded, because both
        // queries are run again below.
        tokio::select! {
            changed = api.ask(first_query.clone(), options) => changed?,
            changed = api.ask(second_query.clone(), options) => changed?,
        };
    }

    let without_wait = Options {
        read: Read {
            wait: None,
            ..options.read.clone()
        },
        ..*options
    };
    let first_rows = Rows::of(
        api.ask(first_query.clone(), &without_wait).await?,
        first.rows,
    )?;
    let second_rows = Rows::of(api.ask(second_query, &without_wait).await?, second.rows)?;

    let first_index = first_rows.shared().answer().index.0;
    let second_index = second_rows.shared().answer().index.0;
    let mut index = first_index.max(second_index);
    if second_index > first_index {
        // The response combines two queries that ran one after the other, and `index` is the higher
        // of their indexes. The data of the first query may have changed in between, at or below
        // `index`. The client's next blocking query waits only for changes above `index`, so it
        // would miss that change.
        //
        // Run the first query again to detect this case, and lower `index` to just below the
        // change.
        let first_index_now = api.ask(first_query, &without_wait).await?.answer().index.0;
        if first_index_now > first_index {
            index = index.min(first_index_now - 1);
        }
    }
    let meta = Meta {
        index,
        ..api.meta(first_rows.shared(), options)
    };
    Ok(BothAnswers {
        first: first_rows,
        second: second_rows,
        meta,
    })
}
