//! Tests of the limits on the rate of requests.

use super::*;

/// The requests that are allowed when one comes each millisecond.
fn allowed(limit: &mut RateLimit, from_s: u64, seconds: u64) -> usize {
    let millis = from_s * 1000..(from_s + seconds) * 1000;
    millis
        .filter(|at| limit.allows(Duration::from_millis(*at)))
        .count()
}

#[test]
fn a_limit_allows_its_rate_and_a_burst_after_a_quiet_time() {
    let mut limit = RateLimit::new(50.0, 10.0).unwrap();
    assert!((508..=511).contains(&allowed(&mut limit, 0, 10)));
    assert!((499..=501).contains(&allowed(&mut limit, 10, 10)));
    assert!((509..=511).contains(&allowed(&mut limit, 1000, 10)));
    assert_eq!(RateLimit::new(-1.0, 10.0), None);
    let mut slow = RateLimit::new(0.1, 0.1).unwrap();
    assert_eq!(allowed(&mut slow, 0, 100), 10);
}

/// The requests per second that each sender gets of 100, after two seconds. A sender has a
/// token (0 for none), an address, and the milliseconds between its requests.
fn rates<const N: usize>(senders: [(u8, u8, u64); N]) -> [u32; N] {
    let mut limits = RequestLimits::new(LimitMode::Enforcing, 100.0, -1.0);
    let mut counts = [0; N];
    for ms in 0..22_000 {
        for (&(token, host, pause_ms), count) in senders.iter().zip(&mut counts) {
            let accessor = (token > 0).then(|| token.to_string());
            let sender = RequestSender {
                accessor,
                address: Some([10, 0, 0, host].into()),
            };
            let is_within = ms % pause_ms == 0
                && limits.check(false, sender, Duration::from_millis(ms)) == RateVerdict::Within;
            *count += u32::from(is_within && ms >= 2000);
        }
    }
    counts.map(|count| (count + 10) / 20)
}

#[test]
fn a_flood_of_one_token_or_one_address_leaves_the_others_their_share() {
    assert_eq!(rates([(1, 1, 1)]), [100]);
    assert_eq!(
        rates([(1, 1, 1), (2, 1, 50)]),
        [80, 20],
        "two tokens at one address"
    );
    assert_eq!(
        rates([(1, 1, 1), (1, 2, 50)]),
        [80, 20],
        "one token at two addresses"
    );
    assert_eq!(rates([(0, 1, 1), (0, 2, 50)]), [80, 20], "no tokens");
    assert_eq!(rates([(1, 1, 1), (2, 2, 5)]), [50, 50], "two floods");
    assert_eq!(
        rates([(1, 1, 1), (2, 1, 1), (3, 1, 1), (4, 2, 50)])[3],
        20,
        "many tokens"
    );
    assert_eq!(
        rates([(1, 1, 1), (1, 2, 1), (1, 3, 1), (2, 4, 50)])[3],
        20,
        "many addresses"
    );
}

#[test]
fn reads_and_writes_have_limits_of_their_own_and_only_enforcing_refuses() {
    let verdicts = |mode, is_write| {
        let mut limits = RequestLimits::new(mode, 2.0, -1.0);
        [1, 2, 3].map(|_| limits.check(is_write, RequestSender::default(), Duration::from_secs(5)))
    };
    let within = RateVerdict::Within;
    let exceeded = RateVerdict::Exceeded;
    assert_eq!(verdicts(LimitMode::Disabled, false), [within; 3]);
    assert_eq!(
        verdicts(LimitMode::Permissive, false),
        [within, within, exceeded]
    );
    assert_eq!(
        verdicts(LimitMode::Enforcing, false),
        [within, within, RateVerdict::Refused]
    );
    assert_eq!(verdicts(LimitMode::Enforcing, true), [within; 3]);
    assert!(!RequestLimits::new(LimitMode::Enforcing, -1.0, -1.0).is_enabled());
}
