//! Encodes an answer once for all requests that share it.

use std::convert::Infallible;
use std::sync::Arc;

use bytes::Bytes;
use serde::Serialize;
use tribune_api::json::{Layout, to_json};
use tribune_cluster::shared_answer::SharedAnswer;

use super::memory::Reservation;
use super::reply::{self, PackedBody, Reply};

/// Encodes an answer as JSON, only once for all requests that share it. An answer may have several
/// JSON representations, and `view` is the number of the one that `render` produces.
pub fn encode<T: Serialize>(
    shared: &Arc<SharedAnswer>,
    view: usize,
    layout: Layout,
    render: impl FnOnce() -> T,
) -> Reply {
    let bytes = || Ok::<_, Infallible>((to_json(&render(), layout), None));
    let Ok(reply) = encode_with(shared, view, layout, bytes);
    reply
}

/// Like `encode`, builds a reply from a query result and caches the JSON for other requests with
/// the same result. Here, `render` returns the finished bytes, together with any memory that it has
/// reserved for them.
///
/// # Errors
/// If `render` fails.
pub fn encode_with<B: Into<Bytes>, E>(
    shared: &Arc<SharedAnswer>,
    view: usize,
    layout: Layout,
    render: impl FnOnce() -> Result<(B, Option<Reservation>), E>,
) -> Result<Reply, E> {
    let form = plain_form(view, layout);
    let mut reading = None;
    let plain = shared.try_encoded(form, |_| {
        let (bytes, reservation) = render()?;
        let (bytes, guard) = reply::shared(bytes.into(), reservation);
        reading = guard;
        Ok(bytes)
    })?;
    let packed = Some(PackedBody {
        answer: shared.clone(),
        form: form + 1,
    });
    Ok(Reply {
        packed,
        reading,
        ..Reply::encoded(plain)
    })
}

/// A query result caches each of its encodings under a number. Returns the number for the
/// uncompressed JSON of this `view` and `layout`. The compressed JSON uses the next higher number.
pub fn plain_form(view: usize, layout: Layout) -> usize {
    (view * 2 + usize::from(layout == Layout::Pretty)) * 2
}
