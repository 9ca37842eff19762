//! Tests of stale reads that followers answer.

use rivven_transport_rpc::LinkProfile;

use super::*;

/// Client whose own member is `node`.
fn client_of(network: &MemoryNetwork, node: NodeId) -> Client<KvStore> {
    let id = (100..103).find(|id| id * 0x101 % 3 + 1 == node).unwrap();
    let transport = network
        .join_as(identity(id), Role::Client, Router::new())
        .unwrap();
    Client::over(transport, members())
}

/// Reads the key `k` every 5 ms. Returns the last value.
async fn read_often(client: &Client<KvStore>, times: u32) -> bytes::Bytes {
    let mut last = None;
    for _ in 0..times {
        sleep(Duration::from_millis(5)).await;
        last = client.get("k", Consistency::Stale).await.unwrap().value;
    }
    last.unwrap().value
}

#[tokio::test(start_paused = true)]
async fn a_busy_reader_uses_its_follower() {
    let network = MemoryNetwork::new();
    let nodes = group(&network).await;
    let leader = leader(&nodes);
    let client = client_of(&network, leader % 3 + 1);
    client.propose(KvCommand::put("k", "v")).await.unwrap();
    read_often(&client, 20).await;
    // Only the reads that renew the floor take long now.
    let slow = LinkProfile {
        delay: Duration::from_millis(10),
        ..LinkProfile::default()
    };
    for id in 100..103 {
        network.link(id, leader, slow);
    }
    let began = Instant::now();
    read_often(&client, 200).await;
    assert!(
        began.elapsed() < Duration::from_millis(1_600),
        "{:?}",
        began.elapsed()
    );
}

#[tokio::test(start_paused = true)]
async fn a_follower_that_is_cut_off_hides_no_write_for_long_and_never_an_own_one() {
    for is_own in [true, false] {
        let network = MemoryNetwork::new();
        let nodes = group(&network).await;
        let leader = leader(&nodes);
        let follower = leader % 3 + 1;
        let client = client_of(&network, follower);
        let writer = client_of(&network, leader);
        client.propose(KvCommand::put("k", "old")).await.unwrap();
        assert_eq!(read_often(&client, 50).await, "old");
        network.partition(&[follower], &[leader, follower % 3 + 1]);
        let (writer, reads) = if is_own { (&client, 1) } else { (&writer, 21) };
        writer.propose(KvCommand::put("k", "new")).await.unwrap();
        assert_eq!(read_often(&client, reads).await, "new");
        for _ in 0..100 {
            assert_eq!(read_often(&client, 1).await, "new");
        }
    }
}
