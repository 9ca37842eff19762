//! Tests of the limits on connections.

use std::{convert::Infallible, future::pending, io};

use futures_util::future::BoxFuture;
use hyper::{Response, service::service_fn};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream},
    net::TcpStream,
    time::{sleep, timeout},
};

use super::{policy::HEADER_TIMEOUT, *};
use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};

/// Service that answers every request with `ok`.
struct Ok200;

impl Connect for Ok200 {
    fn connect(&self, accepted: Accepted) -> BoxFuture<'static, ()> {
        let ok = service_fn(|_| async {
            Ok::<_, Infallible>(Response::new(Full::new(Bytes::from("ok")).boxed_unsync()))
        });
        Box::pin(connection(accepted, ok))
    }
}

/// Starts a server that answers every request with `ok`, and returns its address.
async fn start(policy: ConnectionPolicy, connections: &mut JoinSet<()>) -> SocketAddr {
    let listener = bind_health(([127, 0, 0, 1], 0).into()).await.unwrap();
    let address = listener.local_addr().unwrap();
    connections.spawn(async move { serve(listener, Arc::new(Ok200), policy, pending()).await });
    address
}

async fn ask(address: SocketAddr) -> io::Result<String> {
    let mut stream = TcpStream::connect(address).await?;
    stream
        .write_all(b"GET / HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n")
        .await?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await?;
    Ok(answer)
}

#[tokio::test]
async fn idle_connections_do_not_exclude_others() {
    let mut servers = JoinSet::new();
    for policy in [ConnectionPolicy::ADMIN, ConnectionPolicy::HEALTH] {
        let address = start(policy, &mut servers).await;
        let mut silent = Vec::new();
        // More than one source may have, so that the last ones wait.
        for _ in 0..MAX_CONNECTIONS {
            silent.push(TcpStream::connect(address).await.unwrap());
        }
        let answer = timeout(Duration::from_secs(10), ask(address)).await.unwrap();
        assert!(answer.unwrap().ends_with("ok"));
        // The oldest connection was replaced, and the newest is still open.
        let mut byte = [0];
        let oldest = timeout(Duration::from_secs(10), silent[0].read(&mut byte)).await;
        assert_eq!(oldest.unwrap().unwrap_or_default(), 0);
        let newest = silent.last_mut().unwrap().read(&mut byte);
        assert!(timeout(Duration::from_millis(50), newest).await.is_err());
    }
}

#[tokio::test]
async fn plain_http_is_accepted_only_over_loopback_where_tls_is_required() {
    let listener = bind_health(([127, 0, 0, 1], 0).into()).await.unwrap();
    let (_stopping, stopped) = watch::channel(false);
    for (source, status, text) in [
        ("127.0.0.1:1", 200, "ok"),
        ("[::1]:1", 200, "ok"),
        ("[::ffff:127.0.0.1]:1", 200, "ok"),
        ("192.0.2.1:1", 400, "use https://"),
        ("[::ffff:192.0.2.1]:1", 400, "use https://"),
    ] {
        // The connection is one over loopback, and the server is told that it comes from `source`.
        let serving = async {
            let incoming = Incoming {
                stream: listener.accept().await.unwrap().0,
                remote: source.parse().unwrap(),
                policy: ConnectionPolicy::ADMIN_TLS,
                stopped: stopped.clone(),
            };
            let limits = Limits::new();
            let entry = limits.enter(incoming.remote).unwrap();
            incoming.serve(Arc::new(Ok200), entry, limits).await;
        };
        let (answer, ()) = tokio::join!(ask(listener.local_addr().unwrap()), serving);
        let answer = answer.unwrap();
        assert!(
            answer.starts_with(&format!("HTTP/1.1 {status}")),
            "{source}: {answer}"
        );
        assert!(answer.contains(text), "{source}: {answer}");
    }
}

/// Size of an answer that exceeds all buffers, in bytes.
const LONG: usize = 1 << 20;

/// Requests a long answer on a connection with small buffers, and returns the client's end.
async fn asks_for_much(connections: &mut JoinSet<()>) -> DuplexStream {
    let (mut client, server) = tokio::io::duplex(16 << 10);
    let service = service_fn(|_| async {
        let body = Full::new(Bytes::from(vec![7; LONG])).boxed_unsync();
        Ok::<_, Infallible>(Response::new(body))
    });
    let (stopping, stopped) = watch::channel(false);
    let accepted = Accepted {
        stream: server,
        headers: HEADER_TIMEOUT,
        stopped,
        connection: Connection::local(),
    };
    connections.spawn(async move {
        connection(accepted, service).await;
        drop(stopping);
    });
    let request = b"GET / HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n";
    client.write_all(request).await.unwrap();
    client
}

#[tokio::test(start_paused = true)]
async fn who_takes_nothing_of_an_answer_is_cut() {
    let mut connections = JoinSet::new();
    let mut client = asks_for_much(&mut connections).await;
    let mut head = [0; 12];
    client.read_exact(&mut head).await.unwrap();
    assert_eq!(&head, b"HTTP/1.1 200");
    sleep(WRITE_TIMEOUT - Duration::from_secs(1)).await;
    assert!(connections.try_join_next().is_none(), "it has its time");
    let ended = timeout(2 * WRITE_TIMEOUT, connections.join_next()).await;
    assert!(ended.is_ok(), "the connection is kept for good");
    let mut rest = Vec::new();
    client.read_to_end(&mut rest).await.unwrap();
    assert!(rest.len() < LONG, "{} bytes", rest.len());
}

#[tokio::test(start_paused = true)]
async fn who_takes_a_little_of_an_answer_now_and_then_gets_all_of_it() {
    let mut connections = JoinSet::new();
    let mut client = asks_for_much(&mut connections).await;
    let mut answer = Vec::new();
    let mut piece = vec![0; 16 << 10];
    loop {
        sleep(WRITE_TIMEOUT - Duration::from_secs(1)).await;
        match client.read(&mut piece).await.unwrap() {
            0 => break,
            taken => answer.extend_from_slice(&piece[..taken]),
        }
    }
    assert!(answer.ends_with(&vec![7; LONG]), "{} bytes", answer.len());
}
