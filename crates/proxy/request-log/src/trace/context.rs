//! Reads and rewrites the headers that carry a distributed trace from one service to the next.
//! `traceparent` has the form `VERSION-TRACE_ID-PARENT_ID-FLAGS`, in hexadecimal. `tracestate` is a
//! list of `key=value` members in which tracing systems keep data of their own.
//!
//! Source: W3C Trace Context, Level 2, sections 3 and 4.

use hyper::HeaderMap;
use hyper::header::{HeaderName, HeaderValue};
use smallvec::SmallVec;

use super::Sampling;
use crate::ids::{only_value, random, random_u128, write_hex};

/// Identifies the proxy's span and its parent within a trace.
pub(crate) struct SpanContext {
    pub trace_id: u128,
    pub span_id: u64,
    pub parent_id: Option<u64>,
    /// The bits `SAMPLED` and `RANDOM_TRACE_ID`.
    pub flags: u8,
    /// The request's `tracestate` header. The string is empty unless the span is sampled.
    pub state: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct TraceParent {
    trace_id: u128,
    parent_id: u64,
    flags: u8,
}

impl SpanContext {
    /// Starts a span that continues the request's trace, or that begins a new trace. Rewrites
    /// `traceparent` in `headers`, so that the service that receives the request uses this span as
    /// its parent. Only a client that `is_trusted` may decide whether the span is sampled.
    pub fn continue_in(headers: &mut HeaderMap, sampling: Sampling, is_trusted: bool) -> Self {
        let header = only_value(headers, &TRACEPARENT).and_then(|value| value.to_str().ok());
        let incoming = header.and_then(TraceParent::parse);
        let is_sampled = match incoming {
            Some(parent) if is_trusted && sampling.follows_parent => parent.flags & SAMPLED != 0,
            // Sample at random, and not by the trace id, because a client can choose its trace id.
            _ => is_chosen_at_random(sampling.ratio),
        };
        let inherited_flags = incoming.map_or(0, |parent| parent.flags & RANDOM_TRACE_ID);
        let sampled_flag = if is_sampled { SAMPLED } else { 0 };
        // An id of zero is invalid, so new ids are at least 1.
        let outgoing = TraceParent {
            trace_id: incoming.map_or_else(|| random_u128().max(1), |parent| parent.trace_id),
            // The receiving service's parent is this span, so this is the span's own id.
            parent_id: random().max(1),
            flags: inherited_flags | sampled_flag,
        };

        // `tracestate` is passed on only if it is valid, and comes with a valid `traceparent`.
        let valid_state = if incoming.is_some() {
            state_for_span(headers, is_sampled)
        } else {
            None
        };
        if valid_state.is_none() {
            headers.remove(TRACESTATE);
        }
        if let Ok(value) = HeaderValue::from_bytes(&outgoing.format()) {
            // Inserting fails only if the request already has many thousands of headers.
            drop(headers.try_insert(TRACEPARENT, value));
        }
        SpanContext {
            trace_id: outgoing.trace_id,
            span_id: outgoing.parent_id,
            parent_id: incoming.map(|parent| parent.parent_id),
            flags: outgoing.flags,
            state: valid_state
                .filter(|state| state.len() <= STATE_BYTES_MAX)
                .unwrap_or_default(),
        }
    }

    pub fn is_sampled(&self) -> bool {
        self.flags & SAMPLED != 0
    }
}

impl TraceParent {
    fn parse(text: &str) -> Option<TraceParent> {
        let mut fields = text.split('-');
        let mut next_field = |digits: usize| parse_hex(fields.next()?, digits);
        let version = next_field(2).filter(|version| *version != INVALID_VERSION)?;
        let parsed = TraceParent {
            trace_id: next_field(32).filter(|id| *id != 0)?,
            parent_id: next_field(16).filter(|id| *id != 0)?.try_into().ok()?,
            flags: next_field(2)?.try_into().ok()?,
        };
        // Version 0 has exactly four fields, but later versions may add more.
        if version == 0 && fields.next().is_some() {
            return None;
        }
        Some(parsed)
    }

    fn format(self) -> [u8; 55] {
        let mut text = *b"00-00000000000000000000000000000000-0000000000000000-00";
        let version = 0;
        let numbers = [
            version,
            self.trace_id,
            self.parent_id.into(),
            self.flags.into(),
        ];
        for (digits, number) in text.split_mut(|byte| *byte == b'-').zip(numbers) {
            write_hex(digits.iter_mut(), number);
        }
        text
    }
}

/// Returns true with the probability `ratio`.
fn is_chosen_at_random(ratio: f64) -> bool {
    // Use 53 random bits, because an `f64` holds that many exactly.
    const BITS: u32 = f64::MANTISSA_DIGITS;
    let drawn = (random() >> (u64::BITS - BITS)) as f64;
    let possible_values = (1_u64 << BITS) as f64;
    drawn < ratio * possible_values
}

/// Returns the `tracestate` to record in the span, or `None` if the header is invalid. A span that
/// is not sampled records an empty string.
fn state_for_span(headers: &HeaderMap, is_sampled: bool) -> Option<String> {
    let members = state_members(headers)?;
    if is_sampled {
        Some(members.join(","))
    } else {
        Some(String::new())
    }
}

/// Parses a field that must consist of exactly `digits` lower-case hexadecimal digits.
fn parse_hex(field: &str, digits: usize) -> Option<u128> {
    let is_digit = |byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
    if field.len() != digits || !field.bytes().all(is_digit) {
        return None;
    }
    u128::from_str_radix(field, 16).ok()
}

/// Returns the `key=value` members of the `tracestate` header, or `None` if the list is invalid.
fn state_members(headers: &HeaderMap) -> Option<SmallVec<[&str; 4]>> {
    let mut members = SmallVec::<[&str; 4]>::new();
    for header in headers.get_all(TRACESTATE) {
        let listed = header.to_str().ok()?.split(',').map(str::trim_ascii);
        for member in listed.filter(|member| !member.is_empty()) {
            let (key, value) = member.split_once('=')?;
            let is_repeated = members
                .iter()
                .any(|other| other.split('=').next() == Some(key));
            if members.len() == MEMBERS_MAX
                || is_repeated
                || !is_valid_key(key)
                || !is_valid_value(value)
            {
                return None;
            }
            members.push(member);
        }
    }
    Some(members)
}

fn is_valid_key(key: &str) -> bool {
    let is_plain = |symbol: char| symbol.is_ascii_lowercase() || symbol.is_ascii_digit();
    key.len() <= MEMBER_PART_BYTES_MAX
        && key.starts_with(is_plain)
        && key
            .chars()
            .all(|symbol| is_plain(symbol) || "_-*/@".contains(symbol))
}

fn is_valid_value(value: &str) -> bool {
    (1..=MEMBER_PART_BYTES_MAX).contains(&value.len()) && !value.contains(['=', '\t'])
}

const TRACEPARENT: HeaderName = HeaderName::from_static("traceparent");
const TRACESTATE: HeaderName = HeaderName::from_static("tracestate");
const INVALID_VERSION: u128 = 0xff;
/// The flag that says that the trace is being recorded.
const SAMPLED: u8 = 1;
/// The flag that marks a trace id as random. The proxy passes the flag on but never sets it, since
/// older libraries refuse a header that has it.
const RANDOM_TRACE_ID: u8 = 2;
const MEMBERS_MAX: usize = 32;
const MEMBER_PART_BYTES_MAX: usize = 256;
/// A longer `tracestate` is still passed on to the instance, but is left out of the span.
const STATE_BYTES_MAX: usize = 512;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const PARENT: &str = "00-0123456789abcdef0123456789abcdef-00000000000000aa-01";

    fn pass(sent: &[(&'static str, &str)], ratio: f64, trusts: bool) -> (SpanContext, HeaderMap) {
        let mut headers = HeaderMap::new();
        for (name, value) in sent {
            headers.append(*name, value.parse().unwrap());
        }
        let sampling = Sampling {
            ratio,
            follows_parent: true,
        };
        (
            SpanContext::continue_in(&mut headers, sampling, trusts),
            headers,
        )
    }

    proptest! {
        #[test]
        fn a_header_is_read_as_written(trace_id in 1_u128.., parent_id in 1_u64.., flags: u8) {
            let parent = TraceParent { trace_id, parent_id, flags };
            let text = format!("00-{trace_id:032x}-{parent_id:016x}-{flags:02x}");
            prop_assert_eq!(&parent.format()[..], text.as_bytes());
            prop_assert_eq!(TraceParent::parse(&text), Some(parent));
        }

        #[test]
        fn a_damaged_header_is_valid_only_in_the_exact_form(
            at in 3..55_usize, removed in 0..2_usize, inserted in "[-+ 1afAFgé]{0,2}",
        ) {
            let mut text = PARENT.to_owned();
            text.replace_range(at..at + removed, &inserted);
            let shape = |text: &str| {
                text.replace(|symbol| matches!(symbol, '0'..='9' | 'a'..='f'), "0")
            };
            prop_assert_eq!(TraceParent::parse(&text).is_some(), shape(&text) == shape(PARENT));
        }

        #[test]
        fn a_state_is_dropped_or_recorded_as_pairs(state in "[ab=, \tB@]{0,12}") {
            let sent = [("traceparent", PARENT), ("tracestate", &*state)];
            let (span, headers) = pass(&sent, 1., true);
            let kept = headers.get(TRACESTATE).map_or("", |value| value.to_str().unwrap());
            prop_assert!(kept.is_empty() || kept == state);
            let members = kept.split(',').map(str::trim).filter(|member| !member.is_empty());
            let members = Vec::from_iter(members);
            prop_assert!(members.iter().all(|member| member.matches('=').count() == 1));
            prop_assert_eq!(span.state, members.join(","));
        }
    }

    #[test]
    fn versions_and_ids_follow_the_specification() {
        let later = PARENT.replacen("00", "cc", 1);
        for (text, is_valid) in [
            (format!("{later}-more"), true),
            (format!("{later}.more"), false),
            (format!("{PARENT}-more"), false),
            (PARENT.replacen("00", "ff", 1), false),
            (PARENT.replace("aa", "00"), false),
            (
                PARENT.replace("0123456789abcdef", "0000000000000000"),
                false,
            ),
        ] {
            assert_eq!(TraceParent::parse(&text).is_some(), is_valid, "{text}");
        }
    }

    #[test]
    fn a_trace_is_continued_with_its_state() {
        let parent = PARENT.replace("aa-01", "aa-ff");
        let sent = [
            ("traceparent", &*parent),
            ("tracestate", "a=1 ,"),
            ("tracestate", "1@b=x y"),
        ];
        let (span, headers) = pass(&sent, 0., true);
        let expected = format!(
            "00-0123456789abcdef0123456789abcdef-{:016x}-03",
            span.span_id
        );
        assert_eq!(headers[TRACEPARENT], expected);
        assert_eq!((span.parent_id, &*span.state), (Some(0xaa), "a=1,1@b=x y"));
        let many = (0..=MEMBERS_MAX)
            .map(|key| format!("{key}=1"))
            .collect::<Vec<_>>()
            .join(",");
        for state in ["a=1,a=2", "A=1", "a=", "a", "@a=1", &many] {
            let (span, headers) = pass(&[("traceparent", PARENT), ("tracestate", state)], 0., true);
            assert_eq!(
                (span.parent_id, headers.get(TRACESTATE)),
                (Some(0xaa), None),
                "{state}"
            );
        }
    }

    #[test]
    fn a_repeated_parent_starts_a_new_trace_without_state() {
        let sent = [
            ("traceparent", PARENT),
            ("traceparent", PARENT),
            ("tracestate", "a=1"),
        ];
        let (span, headers) = pass(&sent, 1., true);
        assert_eq!(
            (span.parent_id, headers.len(), span.flags),
            (None, 1, SAMPLED)
        );
    }

    #[test]
    fn only_a_trusted_caller_decides_on_sampling() {
        let is_sampled = |parent, ratio, is_trusted| {
            pass(&[("traceparent", parent)], ratio, is_trusted)
                .0
                .is_sampled()
        };
        let unsampled = PARENT.replace("aa-01", "aa-00");
        assert!(is_sampled(PARENT, 0., true) && !is_sampled(&unsampled, 1., true));
        assert!(!is_sampled(PARENT, 0., false) && is_sampled(&unsampled, 1., false));
        // The range allows ten standard deviations around the expected 500 samples.
        assert!((306..694).contains(&(0..2000).filter(|_| is_sampled("", 0.25, true)).count()));
    }
}
