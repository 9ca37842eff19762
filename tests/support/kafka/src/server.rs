//! Connections and frames.

use std::{sync::Arc, time::Duration};

use anyhow::{Result, ensure};
use rivven_cluster::{Cluster, Consistency};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    sync::watch,
    task::JoinSet,
    time::{sleep, timeout},
};

use crate::{broker::Broker, requests};

/// Maximum number of connections. Further ones are closed.
const MAX_CONNECTIONS: usize = 256;

/// Maximum size of a request. A larger one closes its connection.
const MAX_REQUEST_BYTES: usize = 4 << 20;

/// Time after which a connection without a request is closed.
const IDLE_TIMEOUT: Duration = Duration::from_mins(10);

/// Time limit for the rest of a request, and for sending an answer.
const FRAME_TIMEOUT: Duration = Duration::from_secs(30);

/// Pause between two checks that this node is current, and after a failure to accept a connection.
const PAUSE: Duration = Duration::from_millis(200);

/// Time limit of that check. It outlasts an election.
const CHECK_TIMEOUT: Duration = Duration::from_millis(1_500);

/// Serves clients while this node is current. Never returns.
///
/// A node with a hung disk or without a quorum would name outdated leaders, and its clients would believe it. So it
/// closes their connections, and they ask another node.
pub(crate) async fn serve(listener: TcpListener, broker: Arc<Broker>) {
    let (report, mut is_current) = watch::channel(false);
    let mut checker = JoinSet::new();
    let mut connections = JoinSet::new();
    checker.spawn(check(broker.cluster.clone(), report));
    loop {
        tokio::select! {
            biased;
            Ok(()) = is_current.changed() => if !*is_current.borrow() {
                tracing::warn!("this node cannot confirm that it is current; closing all Kafka connections");
                connections.abort_all();
            },
            Some(ended) = connections.join_next() => if let Ok(Err(error)) = ended {
                tracing::info!(%error, "closed a Kafka connection");
            },
            accepted = listener.accept() => match accepted {
                Ok(_) if !*is_current.borrow() => {}
                Ok((_, peer)) if connections.len() >= MAX_CONNECTIONS => {
                    tracing::warn!(%peer, limit = MAX_CONNECTIONS, "too many Kafka connections; close some");
                }
                Ok((stream, _)) => drop(connections.spawn(converse(stream, Arc::clone(&broker)))),
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a Kafka connection");
                    sleep(PAUSE).await;
                }
            },
        }
    }
}

/// Reports whether this node applies everything that a quorum has committed.
async fn check(cluster: Cluster, report: watch::Sender<bool>) {
    let kv = cluster.kv();
    loop {
        let read = timeout(CHECK_TIMEOUT, kv.get("kafka", Consistency::Linearizable)).await;
        let is_current = matches!(read, Ok(Ok(_)));
        report.send_if_modified(|known| std::mem::replace(known, is_current) != is_current);
        sleep(PAUSE).await;
    }
}

/// Answers one request after the other, which keeps the batches of a producer in order.
async fn converse(mut stream: TcpStream, broker: Arc<Broker>) -> Result<()> {
    stream.set_nodelay(true)?;
    while let Ok(Ok(size)) = timeout(IDLE_TIMEOUT, stream.read_u32()).await {
        let size = usize::try_from(size)?;
        ensure!(
            size <= MAX_REQUEST_BYTES,
            "a request has {size} bytes, the fixed limit is {MAX_REQUEST_BYTES}; send smaller batches, without TLS"
        );
        let mut request = vec![0; size];
        timeout(FRAME_TIMEOUT, stream.read_exact(&mut request)).await??;
        if let Some(answer) = Box::pin(requests::answer(&broker, request.into())).await? {
            timeout(FRAME_TIMEOUT, stream.write_all(&answer)).await??;
        }
    }
    Ok(())
}
