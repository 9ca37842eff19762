//! Answering side of the in-process network: delivery of frames and execution of handlers.

use std::{
    panic::AssertUnwindSafe,
    sync::{Arc, Weak},
};

use bytes::Bytes;
use futures_util::FutureExt;
use rivven_types::{NodeId, internal::lock};
use tokio::time::{Instant, timeout_at};
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::{
    endpoint::{Answer, Delivery, Endpoint, QueueResult, Request},
    hub::SharedHub,
    link::{Frame, Kind, SendResult},
    parts::PartQueue,
};
use crate::{
    MethodSpec,
    call::{
        failures,
        parts::{MAX_UNSENT_PART_BYTES, PartSender, with_part_sender},
    },
    method::header::CallHeader,
    metrics::refused,
};

/// Sends a frame to `to`; it may get lost.
///
/// A frame without delay is delivered before this returns, unless others are queued.
pub(super) fn send(network: &SharedHub, from: NodeId, to: &Arc<Endpoint>, frame: Frame, delivery: Delivery) {
    let result = lock(network).send(from, to.identity.node, frame);
    let SendResult::Arrives { at, again } = result else {
        return;
    };
    if let Some(again) = again {
        deliver_at(network, again, from, to, delivery.clone());
    }
    deliver_at(network, at, from, to, delivery);
}

fn deliver_at(network: &SharedHub, at: Instant, from: NodeId, to: &Arc<Endpoint>, delivery: Delivery) {
    if to.gone.is_cancelled() {
        return;
    }
    match to.queue(at, from, delivery) {
        QueueResult::Due(delivery) => deliver(network, from, to, delivery),
        QueueResult::First => {
            to.tasks().spawn(pump(Arc::clone(network), Arc::clone(to)));
        }
        QueueResult::Among => {}
        QueueResult::Overflowed => lock(network).stats.overflowed += 1,
    }
}

/// Delivers the queued frames, each at its time, until the mailbox is empty.
async fn pump(network: SharedHub, endpoint: Arc<Endpoint>) {
    while endpoint.frame_is_due().await {
        let now = Instant::now();
        while let Some((from, delivery)) = endpoint.take_due(now) {
            deliver(&network, from, &endpoint, delivery);
        }
    }
}

/// Processes a frame from `from` at its arrival.
fn deliver(network: &SharedHub, from: NodeId, to: &Arc<Endpoint>, delivery: Delivery) {
    {
        let mut hub = lock(network);
        if hub.is_cut(from, to.identity.node) {
            hub.stats.cut += 1;
            return;
        }
    }
    match delivery {
        Delivery::Request(request) => start(network, to, *request),
        Delivery::Response { to, answer, .. } => to.answer(answer),
        Delivery::Part(queue, number) => {
            if let Some(queue) = queue.upgrade() {
                queue.deliver_up_to(number);
            }
        }
        Delivery::Cancel(abandoned) => abandoned.cancel(),
    }
}

fn start(network: &SharedHub, endpoint: &Arc<Endpoint>, request: Request) {
    let served = endpoint.in_flight.token();
    let header = CallHeader::from(&request.method);
    let refusal = if endpoint.closing.is_cancelled() {
        Some(failures::shutting_down())
    } else {
        let caller = (request.endpoint.role, false);
        let router = &endpoint.router;
        router
            .refuse(header, request.method.class, caller, request.body.len())
            .or_else(|| router.refuse_as_non_leader(header))
    };
    if let Some(rejection) = refusal {
        refused(request.method.class.name(), &rejection);
        return respond(network, endpoint, &request, Answer::Rejected(rejection), served);
    }
    let network = Arc::clone(network);
    let answering = Arc::clone(endpoint);
    endpoint.tasks().spawn(async move {
        let work = async {
            let caller = request.caller.clone();
            let handling = answering.router.begin(caller, header, request.body.clone());
            let Some(queue) = request.parts.clone() else {
                return handling.await;
            };
            let sender = PartFrames {
                network: Arc::clone(&network),
                from: answering.identity.node,
                to: Arc::clone(&request.endpoint),
                method: request.method,
                queue,
            };
            with_part_sender(Arc::new(sender), handling).await
        };
        let handled = timeout_at(request.caller.deadline, AssertUnwindSafe(work).catch_unwind());
        let handled = tokio::select! {
            biased;
            () = request.abandoned.cancelled() => return,
            () = request.endpoint.gone.cancelled() => return,
            handled = handled => handled,
        };
        let answer = match handled {
            Ok(Ok(Ok(response))) => Answer::Response(response),
            Ok(Ok(Err(rejection))) => Answer::Rejected(rejection),
            Ok(Err(_panic)) => {
                tracing::error!(method = request.method.name, "handler panicked");
                Answer::Lost
            }
            // The deadline has passed, so the caller no longer waits.
            Err(_) => return,
        };
        respond(&network, &answering, &request, answer, served);
    });
}

/// Sends a frame for each part of a call.
struct PartFrames {
    network: SharedHub,
    from: NodeId,
    to: Arc<Endpoint>,
    method: MethodSpec,
    queue: Weak<PartQueue>,
}

impl PartSender for PartFrames {
    fn room(&self) -> usize {
        let queue = self.queue.upgrade();
        queue.map_or(0, |queue| MAX_UNSENT_PART_BYTES.saturating_sub(queue.bytes()))
    }

    fn send(&self, part: Bytes) {
        let Some(queue) = self.queue.upgrade() else {
            return;
        };
        let frame = Frame {
            kind: Kind::Response,
            class: self.method.class,
            method: self.method.id,
            len: part.len(),
        };
        let delivery = Delivery::Part(Weak::clone(&self.queue), queue.push(part));
        send(&self.network, self.from, &self.to, frame, delivery);
    }
}

fn respond(
    network: &SharedHub,
    endpoint: &Endpoint,
    request: &Request,
    answer: Answer,
    served: TaskTrackerToken,
) {
    let len = match &answer {
        Answer::Response(body) => body.len(),
        Answer::Rejected(rejection) => rejection.code.len() + rejection.message.len(),
        Answer::Lost => 0,
    };
    let frame = Frame {
        kind: Kind::Response,
        class: request.method.class,
        method: request.method.id,
        len,
    };
    let delivery = Delivery::Response {
        to: request.waiter.clone(),
        answer,
        _served: served,
    };
    let from = endpoint.identity.node;
    send(network, from, &request.endpoint, frame, delivery);
}
