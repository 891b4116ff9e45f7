//! HTTP/2 with clients and with instances, directly on `h2` (ADR 35).
//!
//! Invariant: whatever happens to one stream, the others on its connection go on. Between two
//! proxies they belong to different clients.

mod frames;
mod inflow;
mod outflow;
mod pool;

use hyper::HeaderMap;

pub use self::frames::{PREFACE, PacedFrames, Peer};
pub(super) use self::inflow::Inflow;
pub(super) use self::outflow::send_body;
pub(super) use self::pool::{Http2, Http2Body, Pool};

/// Sets the same limits in h2's builder for a client or for a server.
macro_rules! with_limits {
    ($builder:expr, $limits:expr) => {{
        use $crate::proxy::http2::*;
        let (streams, window) = ($limits.streams_max(), $limits.stream_window_bytes);
        $builder
            .initial_window_size(window)
            .initial_connection_window_size(streams * window)
            .max_send_buffer_size(SEND_BYTES_MAX)
            .max_header_list_size(($limits.max_header_bytes * 4).max(HEADER_BLOCK_BYTES_MIN))
            // Few frames wait in h2, since they are paced and taken out at once.
            .data_frame_budget(usize::MAX)
            // Clients cancel many calls together, and data for those may be under way.
            .max_pending_accept_reset_streams(RESETS_MAX)
            .max_concurrent_reset_streams(RESETS_MAX)
    }};
}
pub(super) use with_limits;

/// True for a head or trailers beyond the limit. HTTP/2 counts more for each field than HTTP/1.1.
pub(super) fn is_too_large(fields: &HeaderMap, header_bytes_max: u32) -> bool {
    fields.len() > FIELDS_MAX || list_bytes(fields) > header_bytes_max as usize / 4 * 5
}

/// Source: RFC 9113, section 6.5.2.
pub(super) fn list_bytes(fields: &HeaderMap) -> usize {
    fields
        .iter()
        .map(|(name, value)| name.as_str().len() + value.len() + 32)
        .sum()
}

/// A map of headers panics at about 24,000.
const FIELDS_MAX: usize = 10_000;
/// What a stream may have waiting for the socket.
pub(super) const SEND_BYTES_MAX: usize = 64 << 10;
/// h2 ends a connection at a much longer head than it accepts. So it accepts more than the proxy,
/// which ends only the stream.
pub(super) const HEADER_BLOCK_BYTES_MIN: u32 = 1 << 20;
pub(super) const RESETS_MAX: usize = 4096;
