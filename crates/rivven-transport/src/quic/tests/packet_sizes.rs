//! Tests of jumbo frames, which loopback has.

use super::*;

/// Largest UDP payload of Ethernet without jumbo frames.
const ETHERNET: u16 = 1_472;

fn packet_bytes(of: &Transport) -> u16 {
    of.link(2).and_then(|link| link.packet_bytes).unwrap()
}

#[tokio::test]
async fn members_use_jumbo_frames_until_the_path_drops_them() {
    let ca = authority();
    let one = quic(identity(&ca, 1)).tolerate_silence(Duration::from_secs(3));
    let one = one.start().unwrap();
    let two = start(identity(&ca, 2));
    let (path, limit) = path_to(two.local_addr().unwrap()).await;
    one.set_address(2, path.into());
    let text = "x".repeat(200_000);
    let call = async || assert_eq!(one.call::<Echo>(2, &text, ctx(30_000)).await.unwrap().1, text);

    call().await;
    until("jumbo frames", || packet_bytes(&one) == jumbo::MAX_PACKET).await;
    call().await;

    limit.store(ETHERNET.into(), Ordering::Relaxed);
    call().await;
    assert!(packet_bytes(&one) <= ETHERNET);
}
