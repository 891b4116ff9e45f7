//! The unit of the field `LastContact` in the JSON body of a read's response.

const NANOS_PER_MS: u64 = 1_000_000;

/// Converts the time since the last contact with the leader to the value of `LastContact`. The
/// field is a Go duration, so it counts nanoseconds, whereas the header `X-Consul-LastContact`
/// counts milliseconds.
pub(crate) fn for_body(last_contact_ms: u64) -> u64 {
    last_contact_ms.saturating_mul(NANOS_PER_MS)
}
