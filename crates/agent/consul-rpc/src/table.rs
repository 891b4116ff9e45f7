//! A row of the table of RPC methods: the method's name, whether it reads or writes, and its
//! handler.

use tribune_cluster::Pending;
use tribune_consul_wire::msgpack::CodecError;
use tribune_consul_wire::{Reply, RpcError};

use crate::Context;

pub type PendingReply = Pending<'static, Result<Reply, RpcError>>;

/// Decodes the arguments of a call, and returns the future that computes the reply.
pub type Handler = fn(Context, &[u8]) -> Result<Work, CodecError>;

/// A call whose arguments have been decoded, and whose reply is still to be computed.
pub struct Work {
    pub reply: PendingReply,
    /// The memory, in bytes, that the lists and maps in the decoded arguments occupy.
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
    /// The method is safe to repeat, so an agent may retry it after any error.
    Read,
    /// A read that lists or searches all rows of a kind. It runs on the threads for long-running
    /// work.
    LongRead,
    Write,
}

/// Builds a `Method` from an `async fn(Context, Arguments) -> Result<Reply, RpcError>`.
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
