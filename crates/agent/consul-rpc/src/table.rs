//! One row of the table of methods: its name, what it does to the state, and its function.

use tribune_cluster::Pending;
use tribune_consul_wire::msgpack::CodecError;
use tribune_consul_wire::{Reply, RpcError};

use crate::Context;

pub type PendingReply = Pending<'static, Result<Reply, RpcError>>;

/// Decodes the arguments, and begins the work.
pub type Handler = fn(Context, &[u8]) -> Result<Work, CodecError>;

pub struct Work {
    pub reply: PendingReply,
    /// The memory of the lists and maps in the decoded arguments.
    pub items_bytes: usize,
}

#[derive(Debug)]
pub struct Method {
    pub name: &'static str,
    pub kind: MethodKind,
    pub handler: Handler,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MethodKind {
    /// It changes nothing, so an agent may send it again after any error.
    Read,
    /// The same, but it lists or searches all rows of a kind. It runs on the threads for long work.
    LongRead,
    Write,
}

/// A row for `async fn(Context, Arguments) -> Result<Reply, RpcError>`.
macro_rules! method {
    ($kind:ident, $name:literal, $function:path) => {
        $crate::table::Method {
            name: $name,
            kind: $crate::table::MethodKind::$kind,
            handler: |context, arguments| {
                let (arguments, items_bytes) =
                    tribune_consul_wire::msgpack::decode_counted(arguments)?;
                let reply = Box::pin($function(context, arguments));
                Ok($crate::table::Work { reply, items_bytes })
            },
        }
    };
}
pub(crate) use method;
