//! The messages of Envoy's API, and short ways to build them.

mod generated;

use tribune_api::duration::GoDuration;

pub(crate) use self::generated::*;

/// The key of a cluster's options for HTTP.
pub(crate) const HTTP_OPTIONS: &str = "envoy.extensions.upstreams.http.v3.HttpProtocolOptions";

/// A message with these fields, each converted with `into`, and defaults for the others.
macro_rules! message {
    ($name:ident { $($field:ident $(: $value:expr)?),* $(,)? }) => {{
        let mut built = <crate::messages::$name>::default();
        $(built.$field = message!(@value $field $($value)?).into();)*
        built
    }};
    (@value $field:ident) => { $field };
    (@value $field:ident $value:expr) => { $value };
}
pub(crate) use message;

/// Lets a message travel in an `Any`.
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

/// The stream on which the client already is.
pub(crate) fn ads() -> ConfigSource {
    message!(ConfigSource {
        ads: Ads {},
        resource_api_version: ApiVersion::V3
    })
}

/// None unless it is positive. Envoy rejects centuries, so it is at most ten years.
pub(crate) fn duration(GoDuration(nanos): GoDuration) -> Option<Duration> {
    const SECOND: i64 = 1_000_000_000;
    let rest = i32::try_from(nanos % SECOND).ok().filter(|_| nanos > 0)?;
    Some(Duration {
        seconds: (nanos / SECOND).min(tribune_mesh_model::plan::DURATION_S_MAX),
        nanos: rest,
    })
}

/// None for 0, which leaves the default.
pub(crate) fn count(number: u64) -> Option<u32> {
    (number > 0).then(|| number.try_into().unwrap_or(u32::MAX))
}

/// The host, without brackets, and the port, which is 0 if it is invalid.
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

/// It must match the whole string.
pub(crate) fn regex(regex: String) -> StringMatcher {
    message!(StringMatcher {
        safe_regex: RegexMatcher { regex }
    })
}
