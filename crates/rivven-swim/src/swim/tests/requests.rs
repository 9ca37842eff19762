//! Tests of requests for views, and of the addresses in them.

use super::*;
use crate::table;

#[test]
fn a_comparison_brings_what_differs_and_nothing_else() {
    let mut one = machine(addr(ME));
    let mut other = machine(addr(ME));
    for node in 2..200 {
        tell_updates(&mut one, &[(node, incarnation(1, 0), Alive)]);
        tell_updates(
            &mut other,
            &[(node, incarnation(1, u64::from(node == 77)), Alive)],
        );
    }
    let _ = sent(&mut other, |_| false);
    let sums: Vec<u8> = one.members.sums().flatten().collect();
    let compare = Compare {
        seq: 4,
        after: None,
        sums: &sums,
    };
    tell(&mut other, &[Item::Compare(compare)]);
    let mut bytes = Vec::new();
    assert_eq!(
        other.poll_transmit(&mut bytes),
        Some(Transmit::Datagram { to: addr(9) })
    );
    let items = wire::decode(&bytes, MAX_DATAGRAM_LEN).unwrap();
    let claimed = items.iter().filter_map(|item| match item {
        Item::Update(update) => Some(update.node),
        _ => None,
    });
    let same_bucket = |node: &NodeId| table::bucket_of(*node) == table::bucket_of(77);
    assert_eq!(
        claimed.collect::<Vec<_>>(),
        (2..200).filter(same_bucket).collect::<Vec<_>>()
    );
    assert!(
        items
            .iter()
            .any(|item| matches!(item, Item::Page(page) if page.next.is_none()))
    );
}

#[test]
fn answers_to_unknown_senders_are_at_most_three_times_as_long_as_the_request() {
    let mut swim = machine(addr(ME));
    for node in 2..100 {
        tell_updates(&mut swim, &[(node, incarnation(1, 0), Alive)]);
    }
    let _ = sent(&mut swim, |_| false);
    let requests = [
        payload(&[Item::Ping(Ping {
            seq: 1,
            target: ME,
            digest: [0; 8],
        })]),
        payload(&[Item::Sync(Sync { seq: 1, after: None })]),
        payload(&[Item::Ack(Ack {
            seq: 1,
            digest: [0; 8],
            observed: WireAddr::Observe(1),
            unknown_sender: true,
        })]),
        payload(&[Item::PingReq(PingReq {
            seq: 1,
            target: 2,
            addr: WireAddr::new(addr(2)),
            wait_ms: 1_000,
        })]),
    ];
    for request in requests {
        swim.handle_datagram(Time::ZERO, addr(200), identity(200, 1), &request);
        let answer: usize = sent(&mut swim, |_| false).iter().map(|(_, len, _)| len).sum();
        assert!(
            answer <= 3 * request.len(),
            "{answer} bytes for {}",
            request.len()
        );
    }
    assert!(swim.member(200).is_none());
    let mut padded = Payload::new(1_400);
    padded.push(&Item::Sync(Sync { seq: 1, after: None }));
    padded.pad_to(PADDED_REQUEST_LEN);
    swim.handle_datagram(Time::ZERO, addr(200), identity(200, 1), &padded.into_bytes());
    assert!(
        sent(&mut swim, |_| false)[0].1 > 1_000,
        "a padded request gets a full page"
    );
}

#[test]
fn an_unspecified_address_is_not_told_and_the_observed_one_is() {
    let mut swim = machine("0.0.0.0:7946".parse().unwrap());
    swim.command(Time::ZERO, Command::Seeds(vec![addr(9)]));
    swim.handle_timeout(Time::ZERO);
    let unknown = |item: &Item<'_>| matches!(item, Item::Update(c) if c.node == ME && c.addr == WireAddr::Observe(7946));
    assert!(sent(&mut swim, unknown)[0].2);
    let seq = *swim.pulls.first_key_value().unwrap().0;
    let observed: SocketAddr = "10.1.2.3:555".parse().unwrap();
    let page = wire::Page {
        seq,
        next: None,
        observed: WireAddr::new(observed),
    };
    let host = update(9, incarnation(1, 0), Alive);
    tell(&mut swim, &[Item::Page(page), Item::Update(host)]);
    assert_eq!(swim.member(ME).unwrap().addr, "10.1.2.3:7946".parse().unwrap());
    assert_eq!(
        swim.incarnation(),
        incarnation(1, 0),
        "no member knew another address"
    );
    swim.command(Time::ZERO, Command::Advertise("10.9.9.9:1".parse().unwrap()));
    assert_eq!(
        swim.incarnation(),
        incarnation(1, 1),
        "others must take the new one"
    );
}

#[test]
fn this_node_among_the_seeds_is_asked_once() {
    let mut swim = machine(addr(ME));
    let seed: SocketAddr = "127.0.0.1:7946".parse().unwrap();
    swim.command(Time::ZERO, Command::Seeds(vec![seed]));
    swim.handle_timeout(Time::ZERO);
    let mut bytes = Vec::new();
    assert_eq!(
        swim.poll_transmit(&mut bytes),
        Some(Transmit::Datagram { to: seed })
    );
    swim.handle_datagram(Time::ZERO, seed, identity(ME, 1), &bytes);
    let mut now = Time::ZERO;
    for _ in 0..100 {
        now = swim.poll_timeout().unwrap().max(now);
        swim.handle_timeout(now);
    }
    assert_eq!(sent(&mut swim, |_| true), []);
    assert_eq!(events(&mut swim), []);
    assert_eq!(swim.live_count(), 1);
}
