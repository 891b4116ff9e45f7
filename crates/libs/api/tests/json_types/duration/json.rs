//! How durations are read from JSON.

use tribune_api::duration::GoDuration;

#[test]
fn durations_read_from_text_and_numbers() {
    for (text, expected) in [
        ("\"90s\"", GoDuration(90_000_000_000)),
        ("\"\"", GoDuration::ZERO),
        ("null", GoDuration::ZERO),
        ("600", GoDuration(600)),
        ("-1", GoDuration(-1)),
        ("1.9", GoDuration(1)),
    ] {
        assert_eq!(
            serde_json::from_str::<GoDuration>(text).unwrap(),
            expected,
            "{text}"
        );
    }
    assert!(serde_json::from_str::<GoDuration>("1e30").is_err());
    assert!(serde_json::from_str::<GoDuration>("\"x\"").is_err());
}
