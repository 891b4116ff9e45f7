//! HTTP/2 for connections from clients and to instances, built directly on `h2` (ADR 35).
//!
//! Invariant: whatever happens to one stream, the other streams of its connection continue. On a
//! connection between two proxies, the streams belong to different clients.

mod frames;
mod inflow;
mod outflow;
mod pool;

use hyper::HeaderMap;

pub use self::frames::{PREFACE, PacedFrames, Peer};
pub(super) use self::inflow::Inflow;
pub(super) use self::outflow::send_body;
pub(super) use self::pool::{Http2, Http2Body, Pool};

/// Sets the same limits in h2's builder for a client or for a server. This is a macro because the
/// two builders have the same methods, but no common trait.
macro_rules! with_limits {
    ($builder:expr, $limits:expr) => {{
        use $crate::proxy::http2::*;
        let streams = $limits.streams_max();
        let window = $limits.stream_window_bytes;
        $builder
            .initial_window_size(window)
            .initial_connection_window_size(streams * window)
            .max_send_buffer_size(SEND_BYTES_MAX)
            .max_header_list_size(($limits.max_header_bytes * 4).max(HEADER_BLOCK_BYTES_MIN))
            // Turn off h2's limit on the number of buffered DATA frames, because they cannot pile
            // up. Our socket wrapper (`PacedFrames`) lets h2 read only a limited number at a time,
            // and our body reader (`Inflow`) removes them from h2's buffer immediately.
            .data_frame_budget(usize::MAX)
            // Clients may cancel many calls at once, while data for those is still in flight.
            .max_pending_accept_reset_streams(RESETS_MAX)
            .max_concurrent_reset_streams(RESETS_MAX)
    }};
}
pub(super) use with_limits;

/// Returns true if a head or trailers exceed the limits. The byte limit is a quarter higher than
/// for HTTP/1.1, because HTTP/2 counts more overhead for each field.
pub(super) fn is_too_large(fields: &HeaderMap, header_bytes_max: u32) -> bool {
    let list_bytes_max = header_bytes_max as usize / 4 * 5;
    fields.len() > FIELDS_MAX || list_bytes(fields) > list_bytes_max
}

/// Returns the size of a list of header fields, as HTTP/2 counts it.
///
/// Source: RFC 9113, section 6.5.2.
pub(super) fn list_bytes(fields: &HeaderMap) -> usize {
    fields
        .iter()
        .map(|(name, value)| name.as_str().len() + value.len() + FIELD_OVERHEAD_BYTES)
        .sum()
}

/// What HTTP/2 adds to the length of a field's name and value when it counts the field's size.
const FIELD_OVERHEAD_BYTES: usize = 32;
/// Limits the fields in a head or in trailers, because `HeaderMap` panics at about 24,000 entries.
const FIELDS_MAX: usize = 10_000;
/// Limits the data that one stream may buffer while it waits for the socket.
pub(super) const SEND_BYTES_MAX: usize = 64 << 10;
/// The minimum for h2's limit on the size of a header list. h2 closes the whole connection if
/// headers far exceed that limit. It is therefore set well above `max_header_bytes`, so that the
/// proxy can check the size itself and reject only the one stream.
pub(super) const HEADER_BLOCK_BYTES_MIN: u32 = 1 << 20;
/// The most cancelled (reset) streams that h2 keeps track of on one connection.
pub(super) const RESETS_MAX: usize = 4096;
