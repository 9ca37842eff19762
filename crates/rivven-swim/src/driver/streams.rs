//! Requests and responses of the protocol core over the connections of the cluster's transport.

use std::{
    sync::{Arc, Weak},
    time::Duration,
    vec::Vec,
};

use rivven_transport_rpc::{
    CallCtx, Caller, Class, Method, PeerIdentity, Rejection, Router, TaskGroup, Transport,
};
use rivven_types::{NodeId, codes};
use tokio::sync::Semaphore;
use tracing::trace;

use super::shared::Shared;
use crate::{Identity, MAX_DATAGRAM_LEN, MAX_STREAM_LEN, StreamEvent};

/// Timeout for a response. Probes time out much earlier.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

/// Upper limit for own requests in progress. Further ones fail at once.
const MAX_REQUESTS: usize = 32;

/// Maximum length of the length field before a body.
const LENGTH_PREFIX: usize = 5;

/// Call that exchanges one gossip payload in each direction.
struct Exchange;

impl Method for Exchange {
    const ID: u16 = 0x0304;
    const NAME: &'static str = "gossip.exchange";
    const CLASS: Class = Class::Control;
    const MAX_REQUEST: usize = MAX_DATAGRAM_LEN + LENGTH_PREFIX;
    const MAX_RESPONSE: usize = MAX_STREAM_LEN + LENGTH_PREFIX;
    type Request = Vec<u8>;
    type Response = Vec<u8>;
}

/// Sends requests of the core over streams.
#[derive(Clone, Debug)]
pub(super) struct Streams {
    transport: Transport,
    permits: Arc<Semaphore>,
}

impl Streams {
    pub(super) fn new(transport: Transport) -> Self {
        let permits = Arc::new(Semaphore::new(MAX_REQUESTS));
        Self { transport, permits }
    }

    /// Sends a request to `to` and passes the result to the core.
    pub(super) fn request(
        &self,
        tasks: &TaskGroup,
        shared: &Arc<Shared>,
        (to, id): (NodeId, u64),
        body: Vec<u8>,
    ) {
        let Ok(permit) = Arc::clone(&self.permits).try_acquire_owned() else {
            shared.stream(StreamEvent::Failed { id });
            return;
        };
        let transport = self.transport.clone();
        let shared = Arc::clone(shared);
        tasks.spawn(async move {
            let answer = transport
                .call::<Exchange>(to, &body, CallCtx::timeout(ANSWER_TIMEOUT))
                .await;
            // The handshake of the connection has verified the peer.
            let event = match (&answer, transport.peer(to)) {
                (Ok(body), Some(peer)) => StreamEvent::Response {
                    id,
                    sender: identity_of(&peer),
                    body,
                },
                (Ok(_), None) => StreamEvent::Failed { id },
                (Err(error), _) => {
                    trace!(node = to, code = error.code(), %error, "gossip over a stream failed");
                    StreamEvent::Failed { id }
                }
            };
            shared.stream(event);
            drop(permit);
        });
    }
}

/// Registers the handler for requests of other members.
pub(super) fn serve(router: &Router, shared: &Arc<Shared>) {
    let shared = Arc::downgrade(shared);
    router
        .register::<Exchange, _, _>(move |caller, body: Vec<u8>| answer(Weak::clone(&shared), caller, body));
}

async fn answer(shared: Weak<Shared>, caller: Caller, body: Vec<u8>) -> Result<Vec<u8>, Rejection> {
    let gone = || Rejection::new(codes::SHUTTING_DOWN, "the member has been shut down");
    let (id, waiting) = {
        let shared = shared.upgrade().ok_or_else(gone)?;
        let Some((id, waiting)) = shared.answers.register() else {
            return Err(Rejection::new(
                codes::OVERLOADED,
                "too many gossip requests at once",
            ));
        };
        shared.stream(StreamEvent::Request {
            id,
            sender: identity_of(&caller.peer),
            body: &body,
        });
        (id, waiting)
    };
    match tokio::time::timeout(ANSWER_TIMEOUT, waiting).await {
        Ok(answered) => answered.map_err(|_| gone()),
        Err(_) => {
            if let Some(shared) = shared.upgrade() {
                shared.answers.cancel(id);
            }
            Err(gone())
        }
    }
}

const fn identity_of(peer: &PeerIdentity) -> Identity {
    Identity {
        node: peer.node,
        instance: peer.instance,
        boot_epoch: peer.boot_epoch,
    }
}
