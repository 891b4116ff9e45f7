//! Durations are parsed and printed as in Go.

mod json;
mod time;

use std::time::Duration;

use proptest::prelude::*;
use tribune_api::duration::{GoDuration, format, parse};

#[test]
fn durations_parse_to_the_same_nanoseconds_as_in_go() {
    let cases: &[(&str, i64)] = &[
        ("0", 0),
        ("-0", 0),
        ("+0", 0),
        ("0s", 0),
        ("1h30m", 5_400_000_000_000),
        ("500ms", 500_000_000),
        ("1.5s", 1_500_000_000),
        (".5s", 500_000_000),
        ("1.s", 1_000_000_000),
        ("-1s", -1_000_000_000),
        ("+5s", 5_000_000_000),
        ("-.5s", -500_000_000),
        ("10ns", 10),
        ("11us", 11_000),
        ("12µs", 12_000),
        ("12μs", 12_000),
        ("1h15m30.918273645s", 4_530_918_273_645),
        ("0.3333333333333333333h", 1_200_000_000_000),
        ("0.100000000000000000000h", 360_000_000_000),
        ("0.9223372036854775807h", 3_320_413_933_267),
        ("9223372036854775807ns", i64::MAX),
        ("9223372036854775.807us", i64::MAX),
        ("-9223372036854775808ns", i64::MIN),
        ("39h9m14.425s", 140_954_425_000_000),
        ("87600h", 315_360_000_000_000_000),
    ];
    for (text, nanos) in cases {
        assert_eq!(parse(text), Ok(*nanos), "{text}");
    }
}

#[test]
fn errors_have_the_texts_of_go() {
    let cases: &[(&str, &str)] = &[
        ("", r#"time: invalid duration """#),
        ("-", r#"time: invalid duration "-""#),
        ("abc", r#"time: invalid duration "abc""#),
        (".", r#"time: invalid duration ".""#),
        (".s", r#"time: invalid duration ".s""#),
        ("10", r#"time: missing unit in duration "10""#),
        ("1m5", r#"time: missing unit in duration "1m5""#),
        ("10x", r#"time: unknown unit "x" in duration "10x""#),
        ("1d", r#"time: unknown unit "d" in duration "1d""#),
        ("1\"", r#"time: unknown unit "\"" in duration "1\"""#),
        ("\u{e9}", r#"time: invalid duration "\xc3\xa9""#),
        (
            "9223372036854775808ns",
            r#"time: invalid duration "9223372036854775808ns""#,
        ),
        (
            "-9223372036854775809ns",
            r#"time: invalid duration "-9223372036854775809ns""#,
        ),
        ("3000000h", r#"time: invalid duration "3000000h""#),
    ];
    for (text, complaint) in cases {
        assert_eq!(
            parse(text).map_err(|error| error.to_string()),
            Err((*complaint).into())
        );
    }
}

#[test]
fn spans_print_as_go_prints_them() {
    let cases: &[(i64, &str)] = &[
        (0, "0s"),
        (1, "1ns"),
        (1_100, "1.1µs"),
        (2_200_000, "2.2ms"),
        (500_000_000, "500ms"),
        (10_000_000_000, "10s"),
        (90_000_000_000, "1m30s"),
        (3_600_000_000_000, "1h0m0s"),
        (315_360_000_000_000_000, "87600h0m0s"),
        (300_001_000_000, "5m0.001s"),
        (-1_500_000_000, "-1.5s"),
        (i64::MAX, "2562047h47m16.854775807s"),
        (i64::MIN, "-2562047h47m16.854775808s"),
    ];
    for (nanos, text) in cases {
        assert_eq!(format(*nanos), *text);
    }
}

#[test]
fn timers_get_no_negative_span() {
    assert_eq!(GoDuration(-1).to_std(), Duration::ZERO);
    assert_eq!(GoDuration::from_secs(2).to_std(), Duration::from_secs(2));
    assert_eq!(GoDuration::from(Duration::MAX), GoDuration(i64::MAX));
}

proptest! {
    #[test]
    fn every_span_survives_printing_and_parsing(nanos: i64) {
        // Random spans are mostly of years; the remainder also tries those below a minute.
        for span in [nanos, nanos % 60_000_000_000] {
            prop_assert_eq!(parse(&format(span)), Ok(span));
        }
    }

    #[test]
    fn no_text_makes_the_parser_panic(text in "\\PC*") {
        let _ = parse(&text);
    }

    #[test]
    fn no_text_of_duration_like_bytes_makes_the_parser_panic(text in "[-+.0-9hmsnuµ]{0,40}") {
        if let Ok(nanos) = parse(&text) {
            prop_assert_eq!(parse(&format(nanos)), Ok(nanos));
        }
    }
}
