//! Tests of jumbo frames, which loopback has, and of paths that drop large packets.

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

methods! {
    /// Returns as many bytes as the first field of the request says.
    Fetch = 0x8010, "fetch", Client, 4 << 10 => 4 << 10, (usize, Vec<u8>) => Vec<u8>;
}

/// Makes a call with a request and an answer of these sizes over a path that drops all full packets. Small calls keep
/// the connection alive meanwhile, as the heartbeats of Raft do.
async fn call_over_a_small_mtu(request_bytes: usize, answer_bytes: usize) -> CallError {
    let ca = authority();
    let one = quic(identity(&ca, 1)).tolerate_silence(Duration::from_secs(20));
    let one = one.start().unwrap();
    let two = Node::start(identity(&ca, 2));
    two.router
        .register::<Fetch, _, _>(|_, (bytes, _)| async move { Ok(vec![0; bytes]) });
    let (path, limit) = path_to(two.local_addr().unwrap()).await;
    one.set_address(2, path.into());
    let request = (answer_bytes, vec![0; request_bytes]);
    one.call::<Fetch>(2, &request, ctx(20_000)).await.unwrap();

    limit.store(1_100, Ordering::Relaxed);
    let heartbeats = async {
        loop {
            let _ = one.call::<Sleep>(2, &0, ctx(20)).await;
            sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::select! {
        biased;
        result = one.call::<Fetch>(2, &request, ctx(20_000)) => result.unwrap_err(),
        never = heartbeats => never,
    }
}

#[tokio::test]
async fn a_connection_ends_if_no_full_packet_of_a_request_arrives() {
    let error = call_over_a_small_mtu(1_300, 1).await;
    assert!(
        error.to_string().contains("drops those of 1,200 bytes"),
        "{error}"
    );
}

#[tokio::test]
async fn a_connection_ends_if_no_full_packet_of_an_answer_arrives() {
    let error = call_over_a_small_mtu(1, 1_300).await;
    assert!(
        error.to_string().contains("the peer closed the connection"),
        "{error}"
    );
}
