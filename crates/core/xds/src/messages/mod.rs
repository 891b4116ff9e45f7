//! The messages of Envoy's API, and short ways to build them.

mod generated;

use tribune_api::duration::GoDuration;

pub(crate) use self::generated::*;

/// The key under which a cluster's `typed_extension_protocol_options` holds its HTTP options.
pub(crate) const HTTP_OPTIONS: &str = "envoy.extensions.upstreams.http.v3.HttpProtocolOptions";

/// Builds a message from the listed fields, each converted with `into`, and defaults for the
/// others. As in a struct literal, `field` alone is short for `field: field`.
macro_rules! message {
    ($name:ident { $($field:ident $(: $value:expr)?),* $(,)? }) => {{
        let mut built = <crate::messages::$name>::default();
        $(built.$field = message!(@value $field $($value)?).into();)*
        built
    }};
    // These two internal rules produce the value of one field. If the caller wrote `field` alone,
    // the value is the local variable `field`. If the caller wrote `field: value`, it is `value`.
    (@value $field:ident) => { $field };
    (@value $field:ident $value:expr) => { $value };
}
pub(crate) use message;

/// Gives a message type a `TYPE_URL`, and a `packed` method that wraps it in a protobuf `Any`.
macro_rules! packed {
    ($name:ident, $full_name:literal) => {
        impl $name {
            pub const TYPE_URL: &str = concat!("type.googleapis.com/", $full_name);

            pub fn packed(&self) -> Any {
                let value = prost::Message::encode_to_vec(self).into();
                Any {
                    type_url: Self::TYPE_URL.to_owned(),
                    value,
                }
            }
        }
    };
}
use packed;

/// Returns the config source that tells a client to fetch a resource over its existing ADS stream.
pub(crate) fn ads() -> ConfigSource {
    message!(ConfigSource {
        ads: Ads {},
        resource_api_version: ApiVersion::V3
    })
}

/// Converts a duration to protobuf, or returns `None` if it is not positive. The result is capped
/// at ten years, because Envoy rejects durations of centuries.
pub(crate) fn duration(GoDuration(nanos): GoDuration) -> Option<Duration> {
    const NANOS_PER_SECOND: i64 = 1_000_000_000;
    if nanos <= 0 {
        return None;
    }
    let subsecond_nanos = i32::try_from(nanos % NANOS_PER_SECOND).ok()?;
    Some(Duration {
        seconds: (nanos / NANOS_PER_SECOND).min(tribune_mesh_model::plan::DURATION_S_MAX),
        nanos: subsecond_nanos,
    })
}

/// Converts a count to `u32`, saturating. Returns `None` for 0, so that the client uses its
/// default.
pub(crate) fn count(number: u64) -> Option<u32> {
    if number == 0 {
        return None;
    }
    Some(number.try_into().unwrap_or(u32::MAX))
}

/// Splits an address into its host, without brackets, and its port. A missing or invalid port is 0.
pub(crate) fn split_address(text: &str) -> (&str, u16) {
    let (host, port) = text.rsplit_once(':').unwrap_or((text, ""));
    (host.trim_matches(['[', ']']), port.parse().unwrap_or(0))
}

pub(crate) fn address(text: &str) -> Address {
    let (address, port_value) = split_address(text);
    message!(Address {
        socket_address: message!(SocketAddress {
            address,
            port_value
        })
    })
}

/// Builds a matcher from a regular expression, which must match the whole string.
pub(crate) fn regex(regex: String) -> StringMatcher {
    message!(StringMatcher {
        safe_regex: RegexMatcher { regex }
    })
}
