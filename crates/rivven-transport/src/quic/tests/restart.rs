//! Tests of peers that stop, crash and restart.

use std::assert_matches;

use rivven_transport_rpc::internal::{IDLE_TIMEOUT, MAX_IN_FLIGHT};
use tokio::time::timeout;

use super::*;
use crate::quic::version_probe::{Listens, listens};

/// Node 2, restarted repeatedly on the same port.
struct Restarting {
    identity: NodeIdentity,
    addr: SocketAddr,
    keys: QuicKeys,
}

impl Restarting {
    fn new(ca: &CertificateAuthority) -> Self {
        let free = UdpSocket::bind("127.0.0.1:0").unwrap();
        Self {
            identity: identity(ca, 2),
            addr: free.local_addr().unwrap(),
            keys: QuicKeys::generate().unwrap(),
        }
    }

    /// Retries, because the port is free only after the last task of the earlier start has ended.
    async fn start(&self, boot_epoch: u64, keys: QuicKeys) -> Transport {
        self.start_with(boot_epoch, keys, &Events::default()).await
    }

    /// Waits for a packet at the node's address before the node starts.
    async fn wait_for_packet(&self) {
        let socket = tokio::net::UdpSocket::bind(self.addr).await.unwrap();
        socket.recv_from(&mut [0; 2_000]).await.unwrap();
    }

    async fn start_with(&self, boot_epoch: u64, keys: QuicKeys, events: &Events) -> Transport {
        let end = Instant::now() + Duration::from_secs(5);
        loop {
            let started = quic_at(self.identity.clone(), boot_epoch, events)
                .bind(self.addr)
                .keys(keys.clone())
                .start();
            match started {
                Ok(transport) => return transport,
                Err(error) => assert!(Instant::now() < end, "{error}"),
            }
            sleep(Duration::from_millis(1)).await;
        }
    }
}

#[tokio::test]
async fn a_peer_is_unreachable_until_it_has_started() {
    let ca = authority();
    let one = start(identity(&ca, 1));
    let two = Restarting::new(&ca);
    let unknown = echo(&one, 2, ctx(5000)).await.unwrap_err();
    assert!(unknown.to_string().contains("no address"), "{unknown}");
    assert_eq!(one.status(2), PeerStatus::Unknown);
    one.set_address(2, two.addr.into());
    assert_eq!(echo(&one, 2, ctx(100)).await.unwrap_err().code(), "unreachable");
    let waiting = echo(&one, 2, ctx(10_000));
    let coming = async {
        // By then the call waits for a connection.
        two.wait_for_packet().await;
        two.start(1, two.keys.clone()).await
    };
    let (answer, _two) = tokio::join!(waiting, coming);
    assert_eq!(answer.unwrap(), (1, "hi".into()));
}

#[tokio::test]
async fn a_peer_that_shuts_down_and_restarts_is_called_again_immediately() {
    let ca = authority();
    let one = start(identity(&ca, 1));
    let two = Restarting::new(&ca);
    one.set_address(2, two.addr.into());
    let mut running = two.start(1, two.keys.clone()).await;
    for boot_epoch in 2..5 {
        echo(&one, 2, ctx(5000)).await.unwrap();
        running.shutdown(Duration::from_secs(1)).await;
        drop(running);
        let other_keys = QuicKeys::generate().unwrap();
        running = two.start(boot_epoch, other_keys).await;
        let began = Instant::now();
        echo(&one, 2, ctx(5000)).await.unwrap();
        assert!(began.elapsed() < Duration::from_secs(2), "{:?}", began.elapsed());
        assert_eq!(one.peer(2).unwrap().boot_epoch, BootEpoch(boot_epoch));
    }
}

/// Relay that forwards packets to the current endpoint only. So a node can disappear without a close frame,
/// like a killed process, and another start can replace it.
struct Relay {
    addr: SocketAddr,
    to: Arc<Mutex<Option<SocketAddr>>>,
}

impl Relay {
    async fn start(tasks: &TaskGroup) -> Self {
        let outside = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let inside = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let addr = outside.local_addr().unwrap();
        let to = Arc::new(Mutex::new(None));
        let target = Arc::clone(&to);
        tasks.spawn(async move {
            let mut there = vec![0; 65_536];
            let mut back = vec![0; 65_536];
            let mut client = None;
            loop {
                tokio::select! {
                    Ok((len, from)) = outside.recv_from(&mut there) => {
                        client = Some(from);
                        let target = *lock(&target);
                        if let Some(target) = target {
                            let _ = inside.send_to(&there[..len], target).await;
                        }
                    }
                    Ok((len, from)) = inside.recv_from(&mut back) => {
                        let current = *lock(&target) == Some(from);
                        if let (Some(client), true) = (client, current) {
                            let _ = outside.send_to(&back[..len], client).await;
                        }
                    }
                }
            }
        });
        Self { addr, to }
    }
}

/// Kills node 2 without a close frame and restarts it. Returns the time until the next successful call.
async fn kill_and_restart(same_keys: bool) -> Duration {
    let ca = authority();
    let tasks = TaskGroup::current();
    let relay = Relay::start(&tasks).await;
    let one = start(identity(&ca, 1));
    one.set_address(2, relay.addr.into());
    let two = identity(&ca, 2);
    let keys = QuicKeys::generate().unwrap();
    let start_two = |boot_epoch, keys| {
        let started = quic_at(two.clone(), boot_epoch, &Events::default())
            .keys(keys)
            .start()
            .unwrap();
        *lock(&relay.to) = started.local_addr();
        started
    };
    let killed = start_two(1, keys.clone());
    echo(&one, 2, ctx(5000)).await.unwrap();
    let keys = if same_keys {
        keys
    } else {
        QuicKeys::generate().unwrap()
    };
    let _restarted = start_two(2, keys);
    let began = Instant::now();
    while echo(&one, 2, ctx(200)).await.is_err() {
        assert!(
            began.elapsed() < Duration::from_secs(20),
            "no call succeeds after the restart"
        );
    }
    drop(killed);
    tasks.abort();
    began.elapsed()
}

#[tokio::test]
async fn a_killed_peer_that_restarts_with_its_keys_is_called_again_immediately() {
    let took = kill_and_restart(true).await;
    assert!(took < Duration::from_secs(2), "{took:?}");
}

#[tokio::test]
async fn a_killed_peer_that_restarts_with_other_keys_is_called_again_after_missed_pings() {
    let took = kill_and_restart(false).await;
    assert!(
        took > limits::PING_INTERVAL,
        "the keys make the difference: {took:?}"
    );
    assert!(took < IDLE_TIMEOUT, "{took:?}");
}

#[tokio::test]
async fn a_peer_that_dies_without_a_close_frame_is_detected_by_missed_pings() {
    let ca = authority();
    let tasks = TaskGroup::current();
    let relay = Relay::start(&tasks).await;
    let one = start(identity(&ca, 1));
    let two = start(identity(&ca, 2));
    one.set_address(2, relay.addr.into());
    *lock(&relay.to) = two.local_addr();
    echo(&one, 2, ctx(5000)).await.unwrap();
    *lock(&relay.to) = None;
    let began = Instant::now();
    let error = echo(&one, 2, ctx(10_000)).await.unwrap_err();
    assert_eq!(
        (error.code(), began.elapsed().as_secs()),
        ("maybe-executed", 0),
        "{error}"
    );
    assert!(error.to_string().contains("fell silent"), "{error}");
    tasks.abort();
}

#[tokio::test]
async fn a_peer_that_dies_during_its_shutdown_is_detected_by_missed_pings() {
    let ca = authority();
    let tasks = TaskGroup::current();
    let events = Events::default();
    let relay = Relay::start(&tasks).await;
    let one = quic_at(identity(&ca, 1), 1, &events).start().unwrap();
    one.set_address(2, relay.addr.into());
    let two = start(identity(&ca, 2));
    *lock(&relay.to) = two.local_addr();
    echo(&one, 2, ctx(5000)).await.unwrap();
    // This call keeps the shutdown from completing, on the connection that node 1 opened.
    let held = two.call::<Sleep>(1, &60_000, ctx(60_000));
    let shutdown = async {
        events.wait_for(&["began"]).await;
        two.shutdown(Duration::from_secs(60)).await;
    };
    let killed = async {
        let end = Instant::now() + Duration::from_secs(10);
        while echo(&one, 2, ctx(100))
            .await
            .map_err(|error| error.code() == "not-sent")
            != Err(true)
        {
            assert!(Instant::now() < end, "the shutdown was not noticed");
        }
        // While the node answers pings, its shutdown may take long.
        sleep(limits::PING_INTERVAL * (limits::MAX_MISSED_PINGS + 3)).await;
        assert_eq!(echo(&one, 2, ctx(100)).await.unwrap_err().code(), "not-sent");
        *lock(&relay.to) = None;
        let began = Instant::now();
        while echo(&one, 2, ctx(10)).await.unwrap_err().code() == "not-sent" {
            sleep(Duration::from_millis(10)).await;
        }
        began.elapsed()
    };
    let (took, held, ()) = tokio::join!(killed, held, shutdown);
    assert_eq!(held.unwrap_err().code(), "maybe-executed");
    assert!(took < IDLE_TIMEOUT / 2, "{took:?}");
    tasks.abort();
}

methods! {
    /// Blocks its thread.
    Block = 0x8010, "block", Client, 16 => 16, u64 => ();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn handlers_that_block_all_threads_do_not_delay_pings() {
    let ca = authority();
    let one = start(identity(&ca, 1));
    let busy = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .unwrap();
    let two = {
        let _entered = busy.enter();
        let router = router(&Events::default());
        router.register::<Block, _, _>(|_, ms| async move {
            #[expect(clippy::disallowed_methods, reason = "the handler blocks on purpose")]
            std::thread::sleep(Duration::from_millis(ms));
            Ok(())
        });
        quic(identity(&ca, 2)).router(router).start().unwrap()
    };
    introduce(&one, &two);
    // Far longer than a peer may be silent. Both handlers share one thread, so the second one waits as well.
    let blocked = 2 * limits::PING_INTERVAL * (limits::MAX_MISSED_PINGS + 1);
    let ms = u64::try_from(blocked.as_millis()).unwrap();
    let (first, second) = tokio::join!(
        one.call::<Block>(2, &ms, ctx(10_000)),
        one.call::<Block>(2, &ms, ctx(10_000))
    );
    first.unwrap();
    second.unwrap();
    assert_eq!(one.status(2), PeerStatus::Up);
    // The runtime processes packets again, is blocked once more, and recovers.
    for blocked in [0, ms, 0] {
        one.call::<Block>(2, &blocked, ctx(10_000)).await.unwrap();
    }
    busy.shutdown_background();
}

#[tokio::test]
async fn a_transport_still_answers_handshakes_after_the_callers_runtime_has_ended() {
    let ca = authority();
    let one = start(identity(&ca, 1));
    let callers = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .unwrap();
    let two = {
        let _entered = callers.enter();
        start(identity(&ca, 2))
    };
    introduce(&one, &two);
    echo(&one, 2, ctx(5_000)).await.unwrap();
    callers.shutdown_background();
    // No runtime is left to execute calls. The peer learns that before its pings time out.
    let end = Instant::now() + limits::PING_INTERVAL * limits::MAX_MISSED_PINGS;
    while one.status(2) == PeerStatus::Up {
        assert!(
            Instant::now() < end,
            "the peer does not report that the calls have ended"
        );
        sleep(Duration::from_millis(5)).await;
    }
    // The remaining thread still performs handshakes.
    let found = one.discover(two.local_addr().unwrap().into(), ctx(5_000)).await;
    assert_eq!(found.unwrap().node, 2);
}

#[tokio::test]
async fn a_later_start_supersedes_and_an_earlier_one_is_refused() {
    let ca = authority();
    let one = start(identity(&ca, 1));
    let events = Events::default();
    let two = identity(&ca, 2);
    let start_two = |boot_epoch| {
        let started = quic_at(two.clone(), boot_epoch, &events).start().unwrap();
        introduce(&started, &one);
        started
    };
    let first = start_two(5);
    introduce(&one, &first);
    echo(&first, 1, ctx(5000)).await.unwrap();
    // In flight from node 1 to the first start while the second one connects.
    let in_flight = one.call::<Sleep>(2, &60_000, ctx(60_000));
    let second = async {
        events.wait_for(&["began"]).await;
        let second = start_two(6);
        echo(&second, 1, ctx(5000)).await.unwrap();
        second
    };
    let (in_flight, _second) = tokio::join!(in_flight, second);
    assert_eq!(in_flight.unwrap_err().code(), "maybe-executed");
    assert_eq!(one.peer(2).unwrap().boot_epoch, BootEpoch(6));
    // The call may have started before the node noticed the end of its connection.
    let error = loop {
        let error = echo(&first, 1, ctx(1_500)).await.unwrap_err();
        if error.code() != "maybe-executed" {
            break error;
        }
    };
    assert!(
        error.to_string().contains("boot epoch went back from 6 to 5"),
        "{error}"
    );
    assert_matches!(error, CallError::Superseded { .. }, "{error}");
}

#[tokio::test]
async fn a_dropped_transport_frees_its_port_and_tells_its_peers() {
    let ca = authority();
    let one = start(identity(&ca, 1));
    let two = Restarting::new(&ca);
    one.set_address(2, two.addr.into());
    let events = Events::default();
    let running = two.start_with(1, two.keys.clone(), &events).await;
    let in_flight = one.call::<Sleep>(2, &60_000, ctx(60_000));
    let dropping = async {
        events.wait_for(&["began"]).await;
        drop(running);
    };
    let (in_flight, ()) = tokio::join!(in_flight, dropping);
    let error = in_flight.unwrap_err();
    assert_eq!(error.code(), "maybe-executed");
    assert!(error.to_string().contains("shutting down"), "{error}");
    two.start(2, two.keys.clone()).await;
}

#[tokio::test]
async fn a_port_is_free_as_soon_as_its_transport_is_shut_down() {
    let ca = authority();
    let events = Events::default();
    let one = quic_at(identity(&ca, 1), 1, &events).start().unwrap();
    let two = Restarting::new(&ca);
    one.set_address(2, two.addr.into());
    for boot_epoch in 1..8 {
        events.clear();
        let running = two.start_with(boot_epoch, two.keys.clone(), &events).await;
        introduce(&running, &one);
        echo(&one, 2, ctx(5000)).await.unwrap();
        echo(&running, 1, ctx(5000)).await.unwrap();
        // Neither calls in flight nor handlers keep the socket open.
        let held = one.call::<Sleep>(2, &60_000, ctx(60_000));
        let holding = running.call::<Sleep>(1, &60_000, ctx(60_000));
        let shutdown = async {
            events.wait_for(&["began", "began"]).await;
            running.shutdown(Duration::ZERO).await;
            UdpSocket::bind(two.addr).unwrap();
        };
        let (_, _, ()) = tokio::join!(held, holding, shutdown);
    }
}

#[tokio::test]
async fn the_version_probe_reports_only_a_peer_that_starts_to_listen() {
    let ca = authority();
    let two = Restarting::new(&ca);
    let waits = listens(two.addr, two.addr, limits::PROBE_INTERVAL);
    let coming = async {
        // The first probe gets no answer.
        two.wait_for_packet().await;
        two.start(1, two.keys.clone()).await
    };
    let (since, running) = timeout(Duration::from_secs(10), async { tokio::join!(waits, coming) })
        .await
        .unwrap();
    assert_eq!(since, Some(Listens::Newly));
    let again = listens(two.addr, running.local_addr().unwrap(), limits::PROBE_INTERVAL);
    assert_eq!(
        timeout(Duration::from_secs(10), again).await,
        Ok(Some(Listens::Already))
    );
}

#[tokio::test]
async fn a_peer_that_was_down_for_long_is_called_again_immediately() {
    let ca = authority();
    let one = start(identity(&ca, 1));
    let two = Restarting::new(&ca);
    one.set_address(2, two.addr.into());
    let tasks = TaskGroup::current();
    let caller = one.clone();
    let (answered, mut answers) = tokio::sync::mpsc::channel(1);
    tasks.spawn(async move {
        while echo(&caller, 2, ctx(60_000)).await.is_err() {}
        answered.send(()).await.unwrap();
    });
    // Longer than the attempts with frequent version probes.
    sleep((limits::QUICK_ATTEMPTS + 2) * limits::DIAL_TIMEOUT).await;
    let _running = two.start(1, two.keys.clone()).await;
    let answer = timeout(Duration::from_secs(1), answers.recv()).await;
    assert_eq!(answer, Ok(Some(())));
    tasks.abort();
}

#[tokio::test]
async fn calls_to_a_silent_peer_do_not_delay_calls_to_others() {
    let (one, _two) = pair();
    let silent = UdpSocket::bind("127.0.0.1:0").unwrap();
    one.set_address(3, silent.local_addr().unwrap().into());
    // As many calls as may be in flight to the silent peer, and some that wait.
    let waiting = (0..MAX_IN_FLIGHT + 50).map(|_| echo(&one, 3, ctx(60_000)));
    let answered = async {
        for _ in 0..100 {
            echo(&one, 2, ctx(60_000)).await.unwrap();
        }
    };
    tokio::select! {
        biased;
        ended = futures_util::future::join_all(waiting) => panic!("none should have ended: {ended:?}"),
        () = answered => {}
    }
    let error = echo(&one, 3, ctx(500)).await.unwrap_err();
    assert_eq!(error.code(), "unreachable");
}
