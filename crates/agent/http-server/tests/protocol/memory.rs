//! Who gets the memory of a budget, and who loses it.

use std::net::IpAddr;
use std::sync::Arc;
use std::task::{Context, Waker};
use std::time::Duration;

use tokio::time::Instant;
use tribune_http_server::memory::{MemoryBudget, Reservation, SPEED_TIME_MIN, Transfer};

fn transfer(last: u8) -> Arc<Transfer> {
    Arc::new(Transfer::new(IpAddr::from([10, 0, 0, last])))
}

fn reserved(budget: &Arc<MemoryBudget>, of: &Arc<Transfer>, bytes: usize) -> Reservation {
    let mut reservation = budget.reservation(of);
    assert!(reservation.grow_to(bytes));
    reservation
}

fn gives_way(transfer: &Transfer) -> bool {
    transfer
        .poll_gives_way(&Context::from_waker(Waker::noop()))
        .is_ready()
}

#[tokio::test(start_paused = true)]
async fn reservations_never_exceed_the_budget_and_are_released() {
    let budget = MemoryBudget::new(10);
    let mut one = reserved(&budget, &transfer(1), 6);
    let mut other = reserved(&budget, &transfer(2), 4);
    assert!(one.grow_to(3), "a reservation does not shrink");
    assert!(!other.grow_to(5));
    drop(one);
    assert!(other.grow_to(10) && !other.grow_to(11));
    drop(other);
    assert!(budget.is_unused());
}

#[tokio::test(start_paused = true)]
async fn one_address_gets_half_of_the_budget_or_a_single_reservation() {
    let budget = MemoryBudget::new(10);
    let client = transfer(1);
    let other = transfer(2);
    let first = reserved(&budget, &client, 4);
    assert!(
        !budget.reservation(&client).grow_to(2),
        "6 of 10 for one address"
    );
    let _other = reserved(&budget, &other, 5);
    drop(first);
    drop(_other);
    let _whole = reserved(&budget, &client, 10);
}

#[tokio::test(start_paused = true)]
async fn a_stalled_client_loses_its_memory_and_an_active_one_does_not() {
    let budget = MemoryBudget::new(100);
    let stalled = transfer(1);
    let slower = transfer(1);
    let quick = transfer(1);
    let mut held = reserved(&budget, &stalled, 20);
    let _slower = reserved(&budget, &slower, 20);
    let _quick = reserved(&budget, &quick, 10);
    let next = transfer(1);
    let mut waiting = budget.reservation(&next);
    assert!(!waiting.grow_to(20), "too early to tell who is slow");
    tokio::time::advance(Duration::from_secs(1)).await;
    slower.moved(1000);
    quick.moved(1 << 20);
    assert!(waiting.grow_to(20));
    assert_eq!(
        [&stalled, &slower, &quick].map(|reservation| gives_way(reservation)),
        [true, false, false]
    );
    assert!(!held.grow_to(21), "what was taken back does not grow");
    assert!(waiting.grow_to(40), "the next slowest gives way for more");
    assert!(gives_way(&slower) && !waiting.grow_to(41) && !gives_way(&quick));
}

#[tokio::test(start_paused = true)]
async fn an_address_above_its_share_takes_no_memory_from_others() {
    let budget = MemoryBudget::new(100);
    let other = transfer(1);
    let client = transfer(2);
    let _other = reserved(&budget, &other, 10);
    let _own = reserved(&budget, &client, 50);
    tokio::time::advance(Duration::from_secs(1)).await;
    client.moved(1 << 20);
    assert!(!budget.reservation(&client).grow_to(10));
    assert!(!gives_way(&other));
}

#[tokio::test(start_paused = true)]
async fn a_client_keeps_its_memory_while_the_server_works() {
    let budget = MemoryBudget::new(10);
    let client = transfer(1);
    let held = reserved(&budget, &client, 10);
    held.client_is_done();
    tokio::time::advance(Duration::from_secs(60)).await;
    assert!(!budget.reservation(&transfer(2)).grow_to(1));
    assert!(!gives_way(&client));
}

#[tokio::test(start_paused = true)]
async fn time_of_the_server_does_not_make_a_client_slow() {
    let budget = MemoryBudget::new(10);
    let client = transfer(1);
    let other = transfer(2);
    let mut answer = budget.reservation(&client);
    answer.client_is_done();
    assert!(answer.grow_to(8));
    let mut waiting = budget.reservation(&other);
    tokio::time::advance(Duration::from_secs(60)).await;
    assert!(
        !waiting.grow_to(4) && !gives_way(&client),
        "its answer is being made"
    );
    answer.server_is_done(12);
    assert_eq!(budget.held_bytes(), 12, "what exists is counted");
    assert!(
        !waiting.grow_to(4) && !gives_way(&client),
        "it has had no time to read"
    );
    answer.server_is_done(6);
    assert!(waiting.grow_to(4));
    assert!(
        !answer.grow_to(7) && !gives_way(&other),
        "it has had no time either"
    );
    tokio::time::advance(Duration::from_secs(1)).await;
    assert!(waiting.grow_to(5) && gives_way(&client));
}

#[tokio::test(start_paused = true)]
async fn waiting_for_memory_has_a_time_limit() {
    let budget = MemoryBudget::new(10);
    let one = reserved(&budget, &transfer(1), 6);
    one.client_is_done();
    let mut other = budget.reservation(&transfer(2));
    assert!(!other.grow_to_within(5, Duration::from_secs(2)).await);
    let freed = async {
        tokio::time::advance(Duration::from_secs(1)).await;
        drop(one);
    };
    let waits = other.grow_to_within(5, Duration::from_secs(2));
    assert!(tokio::join!(waits, freed).0);
}

#[tokio::test(start_paused = true)]
async fn a_client_stops_waiting_when_it_loses_the_memory_that_it_had() {
    let budget = MemoryBudget::new(10);
    let kept = reserved(&budget, &transfer(1), 5);
    kept.client_is_done();
    let mut growing = reserved(&budget, &transfer(2), 5);
    let start = Instant::now();
    let revoke = async {
        tokio::time::advance(SPEED_TIME_MIN).await;
        reserved(&budget, &transfer(3), 5)
    };
    let waits = growing.grow_to_within(6, Duration::from_secs(10));
    let (has_room, _newcomer) = tokio::join!(waits, revoke);
    assert!(!has_room);
    assert!(start.elapsed() <= 2 * SPEED_TIME_MIN);
}

#[tokio::test(start_paused = true)]
async fn a_waiting_client_gets_the_memory_of_one_that_stalls_later() {
    let budget = MemoryBudget::new(10);
    let _stalled = reserved(&budget, &transfer(1), 10);
    let start = Instant::now();
    let mut waiting = budget.reservation(&transfer(1));
    assert!(waiting.grow_to_within(5, Duration::from_secs(2)).await);
    assert_eq!(start.elapsed(), SPEED_TIME_MIN);
}

#[test]
fn only_a_reservation_that_is_alone_exceeds_the_budget() {
    let budget = MemoryBudget::new(10);
    let [mut one, other] = [1, 2].map(|last| reserved(&budget, &transfer(last), 4));
    assert!(!one.grow_alone_to(20));
    drop(other);
    assert!(one.grow_alone_to(20) && !budget.reservation(&transfer(2)).grow_to(1));
}
