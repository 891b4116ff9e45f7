//! Templates and empty texts in every setting that takes addresses.

use crate::environment::InterfaceFlags;
use crate::environment::testing::{Sandbox, on};
use crate::{Loaded, load, parse_agent_args};

/// Loads one file of a client agent on a machine with three interfaces.
fn check(hcl: &str, flags: &[&str]) -> Result<Loaded, String> {
    let mut line = vec!["-data-dir=data", "-config-file=c.hcl"];
    line.extend(flags);
    let line: Vec<String> = line.into_iter().map(str::to_owned).collect();
    let mut machine = Sandbox::new(&[("c.hcl", hcl)]);
    machine.addresses = vec![
        on("lo", "127.0.0.1/8"),
        on("eth0", "10.1.2.3/24"),
        on("wg0", "10.9.0.5"),
    ];
    machine.addresses[2].interface.flags = InterfaceFlags::empty();
    load(&parse_agent_args(&line).unwrap(), &machine).map_err(|errors| errors.to_string())
}

const NOTHING: &str = r#"{{ GetInterfaceIP \"vpn7\" }}"#;

#[test]
fn a_template_that_finds_nothing_stops_the_start_for_every_key() {
    let keys = [
        "bind_addr",
        "client_addr",
        "advertise_addr",
        "advertise_addr_ipv4",
        "advertise_addr_wan",
        "serf_lan",
        "serf_wan",
    ];
    let blocks = ["dns", "http", "https", "grpc", "grpc_tls"];
    let texts = keys
        .map(|key| (key.to_owned(), format!("{key} = \"{NOTHING}\"")))
        .into_iter();
    let blocks = blocks.map(|key| {
        (
            format!("addresses.{key}"),
            format!("addresses {{ {key} = \"{NOTHING}\" }}"),
        )
    });
    let lists = ["retry_join", "retry_join_wan", "recursors"];
    let lists = lists.map(|key| (key.to_owned(), format!("{key} = [\"{NOTHING}\"]")));
    for (key, hcl) in texts.chain(blocks).chain(lists) {
        let said = check(&hcl, &[]).unwrap_err();
        let start = format!("{key}: the template \"{NOTHING}\"");
        let has = "finds no address. This machine has lo 127.0.0.1/8, eth0 10.1.2.3/24, \
                   wg0 10.9.0.5 (down). ";
        assert!(
            said.contains(&start) && said.contains(has),
            "{said}\n{start}"
        );
    }
}

#[test]
fn an_address_beside_the_template_is_enough() {
    let hcl = format!(
        "client_addr = \"127.0.0.1 {NOTHING}\" retry_join = [\"{NOTHING}10.1.1.1\", \"{NOTHING}\", \
         \"{{{{ GetInterfaceIPs \\\"0\\\" }}}}\"] recursors = [\"{NOTHING}\", \
         \"10.1.1.2\"] start_join = [\"{{{{ GetPrivateIP }}}}\"]"
    );
    let loaded = check(&hcl, &[]).unwrap();
    assert_eq!(loaded.config.network.client.len(), 1);
    assert_eq!(loaded.config.network.recursors.len(), 1);
    let joins = [
        "10.1.1.1:8301",
        "10.1.2.3:8301",
        "10.9.0.5:8301",
        "10.1.2.3:8301",
    ];
    assert_eq!(loaded.config.join.agents, joins);
    let nothing = loaded
        .warnings
        .iter()
        .filter(|warning| warning.contains("finds no address"));
    assert_eq!(nothing.count(), 3, "{:?}", loaded.warnings);
}

#[test]
fn an_empty_address_to_bind_is_not_every_address() {
    for (hcl, flags) in [
        ("bind_addr = \"\"", [].as_slice()),
        ("bind_addr = \" \"", &[]),
        ("", &["-bind="]),
        ("bind_addr = \"10.1.2.3\"", &["-bind", ""]),
    ] {
        let said = check(hcl, flags).unwrap_err();
        assert!(
            said.starts_with("bind_addr cannot be empty: "),
            "{hcl} {flags:?}: {said}"
        );
    }
    assert!(check("", &[]).unwrap().config.network.bind.is_unspecified());
}

#[test]
fn flags_take_templates() {
    let wg0 = "{{ GetInterfaceIP \"wg0\" }}";
    let flags = [
        "-bind",
        "-client",
        "-advertise",
        "-advertise-wan",
        "-serf-lan-bind",
        "-retry-join",
    ];
    let flags: Vec<&str> = flags.iter().flat_map(|flag| [*flag, wg0]).collect();
    let config = check("", &flags).unwrap().config;
    let network = &config.network;
    let addresses = [
        network.bind,
        network.client[0],
        network.advertise,
        network.advertise_wan,
    ];
    assert_eq!(
        addresses.map(|address| address.to_string()),
        ["10.9.0.5"; 4]
    );
    assert_eq!(network.serf_lan.unwrap().ip(), network.bind);
    assert_eq!(config.join.agents, ["10.9.0.5:8301"]);
}
