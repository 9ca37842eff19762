//! Connection to the admin API over QUIC, which every node serves to holders of an operator certificate.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use bytes::{Bytes, BytesMut};
use hyper::{HeaderMap, Method, StatusCode, header::HeaderName};
use rivven_admin::internal::{AdminRequest, AnswerPart, ContinueAnswer, RemoteAnswer, RemoteRequest};
use rivven_cluster::{ClientConfig, NodeId, Outcome, PeerAddr};
use rivven_transport::{CallCtx, CallError, Transport};
use rivven_types::{Explain as _, Explanation, codes};
use tokio::{runtime::Handle, time::Instant};

use super::{
    choice::{Failure, Fitness, choose},
    error::ClientError,
    exchange::{Answer, Ask, MAX_ANSWER},
};

/// Time for which the choice of a node holds. A command that runs for long leaves a node that is no longer ready.
const CHOICE_LIFE: Duration = Duration::from_secs(5);

/// Longest wait for the next part of an answer. A node sends an empty part after ten seconds.
const PART_TIMEOUT: Duration = Duration::from_secs(60);

/// Time that an answer has to leave when the client is closed.
const CLOSE_GRACE: Duration = Duration::from_millis(100);

/// Nodes that can be asked. Uses the first one that is ready, as long as it is.
pub(super) struct QuicServer {
    endpoint: Arc<Endpoint>,
    connected: Option<Connected>,
}

/// QUIC endpoint, which is shut down when the last client drops it.
struct Endpoint {
    transport: Transport,
    addresses: Vec<PeerAddr>,
}

impl Drop for Endpoint {
    fn drop(&mut self) {
        // Without a runtime no task is left that sends packets, so there is nothing to shut down.
        if let Ok(runtime) = Handle::try_current() {
            let transport = self.transport.clone();
            runtime.spawn(async move { transport.shutdown(Duration::ZERO).await });
        }
    }
}

/// Node that was chosen, and the time of the choice.
#[derive(Clone, Copy, Debug)]
struct Connected {
    node: NodeId,
    since: Instant,
}

/// Body that is being received in parts.
pub(super) struct QuicBody {
    endpoint: Arc<Endpoint>,
    node: NodeId,
    part: AnswerPart,
}

impl QuicServer {
    /// Opens a QUIC endpoint with the certificate and addresses of `config`. Connects with the first request.
    pub(super) fn open(config: &ClientConfig) -> Result<Self, rivven_cluster::lifecycle::ClientError> {
        let endpoint = Endpoint {
            transport: config.open_transport()?,
            addresses: config.nodes.clone(),
        };
        Ok(Self {
            endpoint: Arc::new(endpoint),
            connected: None,
        })
    }

    /// Same nodes and connections, for requests in parallel.
    pub(super) fn renew(&self) -> Self {
        Self {
            endpoint: Arc::clone(&self.endpoint),
            connected: self.connected,
        }
    }

    pub(super) async fn close(&self) {
        self.endpoint.transport.shutdown(CLOSE_GRACE).await;
    }

    pub(super) async fn exchange(&mut self, ask: Ask<'_>, deadline: Instant) -> Result<Answer, ClientError> {
        let (mut answer, mut rest) = self.open_answer(ask, deadline).await?;
        let mut body = BytesMut::new();
        while let Some(bytes) = rest.next_until(deadline).await? {
            if body.len() + bytes.len() > MAX_ANSWER {
                return Err(not_understood(format!("it is longer than {MAX_ANSWER} bytes")));
            }
            body.extend_from_slice(&bytes);
        }
        answer.body = body.freeze();
        Ok(answer)
    }

    /// Sends a request to the first node that takes it. Returns the head of the answer, and its body in parts.
    pub(super) async fn open_answer(
        &mut self,
        ask: Ask<'_>,
        deadline: Instant,
    ) -> Result<(Answer, QuicBody), ClientError> {
        let is_read = matches!(ask.method, Method::GET | Method::HEAD);
        let header = |(name, value): (HeaderName, &str)| (name.to_string(), value.to_owned().into());
        let request = RemoteRequest {
            method: ask.method.to_string(),
            target: ask.path.to_owned(),
            headers: ask.header.map(header).into_iter().collect(),
            body: ask.body,
        };
        // 503 says that nothing was changed. For the health endpoints it is the answer itself.
        let is_declined = |answer: &RemoteAnswer| answer.status == 503 && request.target.starts_with("/v1/");
        let Endpoint { transport, addresses } = &*self.endpoint;
        let is_fixed = matches!(addresses.as_slice(), [only] if only.as_socket_addr().is_some());
        let mut failed_nodes = BTreeSet::new();
        let known = self.connected.take();
        let mut connected = match known.filter(|known| is_fixed || known.since.elapsed() < CHOICE_LIFE) {
            Some(known) => known,
            None => {
                let choice = choose(transport, addresses, &failed_nodes, deadline).await;
                Connected::now(choice.map_err(|failures| unreachable(&failures))?.node)
            }
        };
        loop {
            let node = connected.node;
            let answer = transport
                .call::<AdminRequest>(node, &request, CallCtx::until(deadline))
                .await;
            // After an answer, only a ready node can have a better one.
            let needed = match &answer {
                Ok(answer) => is_declined(answer).then_some(Fitness::Ready),
                Err(error) => may_ask_another(error, is_read).then_some(Fitness::Unknown),
            };
            failed_nodes.insert(node);
            if let Some(needed) = needed.filter(|_| Instant::now() < deadline)
                && let Ok(choice) = choose(transport, addresses, &failed_nodes, deadline).await
                && choice.fitness <= needed
            {
                connected = Connected::now(choice.node);
                continue;
            }
            let answer = answer.map_err(|error| failed(node, &error))?;
            self.connected = Some(connected);
            return self.received(node, answer);
        }
    }

    fn received(&self, node: NodeId, answer: RemoteAnswer) -> Result<(Answer, QuicBody), ClientError> {
        let status = StatusCode::from_u16(answer.status).map_err(not_understood)?;
        let mut headers = HeaderMap::new();
        for (name, value) in answer.headers {
            let name = HeaderName::try_from(name).map_err(not_understood)?;
            headers.append(name, value.as_ref().try_into().map_err(not_understood)?);
        }
        let body = QuicBody {
            endpoint: Arc::clone(&self.endpoint),
            node,
            part: answer.part,
        };
        let answer = Answer {
            status,
            headers,
            body: Bytes::new(),
        };
        Ok((answer, body))
    }
}

impl Connected {
    fn now(node: NodeId) -> Self {
        let since = Instant::now();
        Self { node, since }
    }
}

impl QuicBody {
    /// Next bytes; `None` at the end. Waits without a limit while the node reports that there are none yet.
    pub(super) async fn next(&mut self) -> Result<Option<Bytes>, ClientError> {
        loop {
            if let Some(bytes) = self.next_part(Instant::now() + PART_TIMEOUT).await? {
                return Ok(bytes);
            }
        }
    }

    async fn next_until(&mut self, deadline: Instant) -> Result<Option<Bytes>, ClientError> {
        loop {
            if let Some(bytes) = self.next_part(deadline).await? {
                return Ok(bytes);
            }
        }
    }

    /// Next bytes, or `Some(None)` at the end, or `None` if the node has none yet.
    async fn next_part(&mut self, deadline: Instant) -> Result<Option<Option<Bytes>>, ClientError> {
        if !self.part.bytes.is_empty() {
            return Ok(Some(Some(std::mem::take(&mut self.part.bytes))));
        }
        let Some(number) = self.part.next else {
            return Ok(Some(None));
        };
        let ctx = CallCtx::until(deadline);
        let next = self
            .endpoint
            .transport
            .call::<ContinueAnswer>(self.node, &number, ctx);
        self.part = next.await.map_err(|error| interrupted(self.node, &error))?;
        Ok(None)
    }
}

/// Whether another node may be asked after `error`: the request had no effect and only this node refuses it, or it is a
/// read.
fn may_ask_another(error: &CallError, is_read: bool) -> bool {
    match error {
        CallError::Rejected(refusal) => matches!(
            codes::find(refusal.code()),
            Some(codes::UNKNOWN_METHOD | codes::SHUTTING_DOWN | codes::NODE_REMOVED)
        ),
        error => is_read || error.outcome() == Outcome::NotDone,
    }
}

fn failed(node: NodeId, error: &CallError) -> ClientError {
    let may_have_happened = error.outcome() == Outcome::Unknown;
    let explanation = match error {
        CallError::Rejected(refusal) if refusal.code == codes::UNKNOWN_METHOD => Explanation::new(
            codes::REMOTE_ADMIN_UNSUPPORTED,
            format!(
                "node {node} does not serve administration over QUIC, because it has not started yet or its program \
                 does not offer it"
            ),
        )
        .with_remedy(
            "wait, name another node with --server, or run the command on its machine with --admin 127.0.0.1:9640",
        ),
        CallError::Rejected(refusal) if refusal.code == codes::ROLE_NOT_ALLOWED => Explanation::new(
            codes::ROLE_NOT_ALLOWED,
            "the certificate is that of a client, which may use the cluster but not administer it",
        )
        .with_remedy(
            "create one for an operator with `rivven-node cert issue --operator NAME`, and name its directory with \
             --tls-dir",
        ),
        CallError::Rejected(refusal) => refusal.explain(),
        error if may_have_happened => Explanation::new(codes::NO_ANSWER, format!("no answer from node {node}: {error}")).with_remedy("the request may have taken effect"),
        error => error.explain(),
    };
    ClientError::Call(explanation.with_outcome(may_have_happened))
}

/// Error of an answer that broke off. Its request has been processed.
fn interrupted(node: NodeId, error: &CallError) -> ClientError {
    let cause = format!("the answer of node {node} broke off: {error}");
    ClientError::Call(Explanation::new(codes::NO_ANSWER, cause))
}

/// Error of addresses of which none answered, with the cause at each.
fn unreachable(failures: &[Failure]) -> ClientError {
    let causes = failures.iter().map(|(address, error)| {
        let cause = match error {
            CallError::Unreachable { cause, .. } => cause.clone(),
            error => error.explain().cause,
        };
        let address = address.to_string();
        if cause.contains(&address) {
            cause
        } else {
            format!("{address}: {cause}")
        }
    });
    let causes: Vec<String> = causes.collect();
    let mut errors = failures.iter().map(|(_, error)| error);
    let refusal = errors.find(|error| {
        matches!(
            error,
            CallError::Revoked { .. } | CallError::TooManyClients { .. }
        )
    });
    let mut explanation = match refusal {
    Some(refusal) => refusal.explain(),
    None => Explanation::new(codes::NODE_UNREACHABLE, "").with_remedy("check that a node runs there, and name its QUIC address with --server (port 9093 unless configured)"),
};
    explanation.cause = causes.join(", ");
    ClientError::Call(explanation)
}

pub(super) fn not_understood(cause: impl std::fmt::Display) -> ClientError {
    let cause = format!("the answer was not understood: {cause}");
    let error =
        Explanation::new(codes::ANSWER_NOT_UNDERSTOOD, cause).with_remedy("use the same release for both");
    ClientError::Call(error.with_outcome(true))
}
