//! The methods `Status.*`. None of them needs a token.

use crate::table::{Method, method};
use crate::{Context, Reply, RpcError};

pub(super) static METHODS: &[Method] = &[method!(Read, "Status.Ping", ping)];

/// An agent sends this to check a server before it changes to it.
async fn ping(_: Context, (): ()) -> Result<Reply, RpcError> {
    Ok(Reply::empty())
}
