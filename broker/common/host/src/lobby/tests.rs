//! Who is evicted, and who is not.

use std::future::pending;

use futures::{FutureExt, future::join_all};

use super::*;

const MIB: usize = 1 << 20;

fn enter(lobby: &Arc<Lobby>, host: u8) -> Arc<Pass> {
    lobby.enter(IpAddr::from([10, 0, 0, host]))
}

fn is_evicted(pass: &Pass) -> bool {
    let served = Pass::unless_evicted(Some(pass), pending::<()>());
    served.now_or_never().is_some()
}

#[test]
fn a_crowd_evicts_only_its_own_oldest_guests() {
    let lobby = Lobby::new(64 << 20, || true);
    let (silent, user) = (enter(&lobby, 1), enter(&lobby, 2));
    user.sign_in();
    let crowd: Vec<_> = (0..CONNECTIONS_MAX).map(|_| enter(&lobby, 2)).collect();
    assert!(!is_evicted(&silent) && !is_evicted(&user));
    assert!(is_evicted(&crowd[0]) && !is_evicted(&crowd[CONNECTIONS_MAX - 1]));
    drop((silent, user, crowd));
    let guests = lobby.guests();
    assert_eq!((guests.count, guests.signed_in), (0, 0));
    assert!(guests.ranking.is_empty() && guests.by_source.is_empty());
}

#[test]
fn users_cannot_fill_a_fixed_capacity() {
    let lobby = Lobby::with_capacity(200, || true);
    let users = (0..500).map(|_| enter(&lobby, 2));
    let users: Vec<_> = users.inspect(|user| user.sign_in()).collect();
    assert_eq!(users.iter().filter(|user| !is_evicted(user)).count(), 200);
}

#[tokio::test]
async fn nobody_is_limited_unless_authentication_is_enforced() {
    let lobby = Lobby::new(64 << 20, || false);
    let crowd: Vec<_> = (0..CONNECTIONS_MAX).map(|_| enter(&lobby, 2)).collect();
    assert!(!is_evicted(&crowd[0]));
    assert_eq!(crowd[0].reserve(60 * MIB).await, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn a_lone_guest_gets_memory_before_a_crowd_that_waits() {
    let lobby = Lobby::new(64 << 20, || true);
    let crowd: Vec<_> = (0..50).map(|_| enter(&lobby, 2)).collect();
    let lone = enter(&lobby, 1);
    let greedy = join_all(crowd.iter().map(|pass| pass.reserve(30 * MIB)));
    let (_, granted) = tokio::join!(biased; greedy, lone.reserve(8 * MIB));
    assert_eq!(granted, Ok(()));
    assert!(is_evicted(&crowd[0]));
}

#[tokio::test(start_paused = true)]
async fn guests_that_sign_in_or_give_up_make_room_without_an_eviction() {
    let lobby = Lobby::new(64 << 20, || true);
    let [first, cancelled, last] = [1, 2, 3].map(|host| enter(&lobby, host));
    assert_eq!(first.reserve(30 * MIB).await, Ok(()));
    assert_eq!(cancelled.reserve(30 * MIB).now_or_never(), None);
    let (granted, ()) = tokio::join!(biased; last.reserve(30 * MIB), async { first.sign_in() });
    assert_eq!(granted, Ok(()));
    assert!(!is_evicted(&first));
}

#[test]
fn an_ipv6_network_counts_as_one_address() {
    let source = |text: &str| source_of(text.parse().unwrap()).to_string();
    assert_eq!(source("2001:db8:0:1:a:b:c:d"), "2001:db8:0:1::");
    assert_eq!(source("::ffff:10.0.0.1"), "10.0.0.1");
}
