//! What the log says about other agents.

use std::net::IpAddr;

use tribune_fixtures::log::TestLog;
use tribune_gossip::Notice;
use tribune_gossip_driver::log::{Log, NOT_ALLOWED_MAX};

#[test]
fn other_agents_cannot_fill_the_log() {
    let (lines, _guard) = TestLog::start();
    let address = std::net::SocketAddr::from(([127, 0, 0, 1], 1));
    let mut log = Log::default();
    for number in 0..10 {
        let by = format!("n{number}").as_str().into();
        log.notice(&Notice::Accused { by });
        let name = "n1".into();
        log.notice(&Notice::NameConflict {
            name,
            address,
            other: address,
        });
    }
    assert_eq!(
        (
            lines.with("overloaded").len(),
            lines.with("same node name").len()
        ),
        (1, 1)
    );
    for number in 0..200 {
        let address = IpAddr::from([10, 0, 0, number / 2]);
        log.notice(&Notice::NotAllowed {
            address,
            setting: "serf_lan_allowed_cidrs",
        });
    }
    assert_eq!(lines.with("serf_lan_allowed_cidrs").len(), NOT_ALLOWED_MAX);
}
