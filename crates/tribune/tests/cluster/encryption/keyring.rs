//! `keyring`, as Consul 1.8.7 answers it. `keyring.txt` is a recording of that version, of a single
//! server; only the empty lines at the end of its errors are left out, as later versions do.

use super::*;

#[test]
fn the_command_answers_as_recorded_and_the_keys_outlast_a_restart() {
    let dir = temp_dir();
    let server = crate::server(dir.path()).arg(format!("-encrypt={OLD_KEY}"));
    let agent = crate::start(&server);
    let keyring = |words: &str| {
        try_run(
            dir.path(),
            &format!("keyring -http-addr={} {words}", server.http()),
        )
    };
    // Consul lists keys in any order.
    let sorted =
        |text: &str| std::collections::BTreeSet::from_iter(text.lines().map(str::to_owned));
    for exchange in include_str!("keyring.txt").split("$ keyring ").skip(1) {
        let [words, code, expected] = exchange
            .splitn(3, '\n')
            .collect::<Vec<_>>()
            .try_into()
            .unwrap();
        let found = keyring(words);
        assert_eq!(found.is_ok(), code == "exit 0", "{words}: {found:?}");
        assert_eq!(
            sorted(found.unwrap_or_else(|text| text).trim_end()),
            sorted(expected.trim_end()),
            "{words}"
        );
    }
    crate::stop(agent);
    let _agent = crate::start(&server);
    let list = keyring("-list").unwrap();
    assert!(list.contains(NEW_KEY) && !list.contains(OLD_KEY), "{list}");
}
