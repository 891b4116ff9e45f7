//! Times are parsed and printed as in Go.

use jiff::Timestamp;
use proptest::prelude::*;
use tribune_api::time::{GoTime, ZERO_TIME};

#[test]
fn times_print_as_go_prints_them() {
    for (time, expected) in [
        (GoTime::default(), ZERO_TIME),
        (
            GoTime(Timestamp::from_millisecond(0).ok()),
            "1970-01-01T00:00:00Z",
        ),
        (
            GoTime(Timestamp::from_millisecond(1_500).ok()),
            "1970-01-01T00:00:01.5Z",
        ),
    ] {
        assert_eq!(time.to_string(), expected);
    }
}

proptest! {
    #[test]
    fn every_time_survives_printing_and_parsing(
        unix_ms in -60_000_000_000_000_i64..200_000_000_000_000,
    ) {
        let time = GoTime(Timestamp::from_millisecond(unix_ms).ok());
        prop_assert_eq!(time.to_string().parse::<GoTime>().unwrap(), time);
        prop_assert_eq!(GoTime::from_binary(&time.to_binary()), Some(time));
    }

    #[test]
    fn no_text_makes_the_parser_panic(text in "\\PC*") {
        let _ = text.parse::<GoTime>();
    }
}
