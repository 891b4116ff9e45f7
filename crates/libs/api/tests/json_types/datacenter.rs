//! The results of testing the links between datacenters.

use tribune_api::operator::datacenter::{Link, LinkState, LinkTest};

#[test]
fn the_address_of_the_peer_is_decoded_from_the_detail() {
    for address in ["192.0.2.1:8300", "[2001:db8::1]:8300"] {
        let address = address.parse().unwrap();
        let test = LinkTest {
            from: "east".to_owned(),
            to: "west".to_owned(),
            link: Link::Key,
            state: LinkState::Ok,
            detail: LinkTest::describe_endpoints("east-1", "west-1", address),
        };
        assert_eq!(test.detail, format!("east-1 to west-1 at {address}"));
        assert_eq!(test.peer_address(), Some(address));
    }
}
