//! Variables in the values of headers.

use proptest::prelude::*;
use tribune_mesh_rules::http_matching::template::{Part, Variable, for_envoy, parse};

#[test]
fn only_variables_stay_variables_for_envoy() {
    for (value, expected) in [
        (
            "for=%DOWNSTREAM_REMOTE_ADDRESS%;",
            "for=%DOWNSTREAM_REMOTE_ADDRESS%;",
        ),
        ("t=%START_TIME(%s.%3f)%", "t=%START_TIME(%s.%3f)%"),
        ("%REQ(a?b):9%%UPSTREAM_HOST%", "%REQ(a?b):9%%UPSTREAM_HOST%"),
        ("%ENVIRONMENT(TOKEN)%", "%%ENVIRONMENT(TOKEN)%%"),
        ("%C3%A9 100% 5%%", "%%C3%%A9 100%% 5%%"),
    ] {
        assert_eq!(for_envoy(value), expected);
    }
    let names = vec!["x-a".to_owned(), ":path".to_owned()];
    let text = "%REQ(X-A?:PATH)%";
    assert_eq!(
        parse(text),
        [Part::Variable(Variable::Header(names), text.to_owned())]
    );
}

proptest! {
    #[test]
    fn envoy_reads_a_value_as_it_was_meant(
        value in r"(%|REQ|HOSTNAME|ENVIRONMENT|\(|\)|:|1|é){0,12}",
    ) {
        let once = for_envoy(&value);
        prop_assert_eq!(for_envoy(&once), &*once);
        prop_assert!(!parse(&once).iter().any(|part| matches!(part, Part::Unknown(_))));
    }
}
