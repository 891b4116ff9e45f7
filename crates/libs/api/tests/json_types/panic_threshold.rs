//! When so many instances fail that their checks are ignored.

use tribune_api::service::panic_threshold::MassFailure;

#[test]
fn checks_are_ignored_only_below_a_valid_threshold() {
    for (healthy, threshold, expected) in [
        (1, Some("50"), true),
        (1, Some(" 26 % "), true),
        (2, Some("50"), false),
        (0, Some("0"), false),
        (4, Some("100"), false),
        (0, Some("101"), false),
        (0, Some("half"), false),
        (0, None, false),
    ] {
        let instances = (0..4).map(|number| (number < healthy, threshold));
        assert_eq!(
            MassFailure::of(instances).is_some(),
            expected,
            "{healthy} {threshold:?}"
        );
    }
}
