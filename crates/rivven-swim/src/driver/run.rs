//! Socket task: moves data between the socket and the protocol core, without protocol decisions.

use std::{collections::VecDeque, net::SocketAddr, sync::Arc, time::Duration, vec, vec::Vec};

use rivven_transport_rpc::{TaskGroup, plain_addr};
use rivven_transport_seal::datagram::SealError;
use tokio::{sync::broadcast, time::Instant};
use tracing::{debug, info, trace, warn};

use super::{
    envelope::{Envelope, Rejected},
    event_log::EventLog,
    port_probe::PortProbes,
    shared::Shared,
    socket::Socket,
    streams::Streams,
};
use crate::{Broadcast, Command, Event, MAX_DATAGRAM_LEN, MemberEvent, StreamEvent, Time, Transmit};

/// Upper limit for datagrams received before timers are handled.
const BATCH: usize = 256;

/// Upper limit for datagrams that wait for the first keys. The oldest are dropped.
const MAX_UNSEALED: usize = 16;

/// Minimum interval between warnings about rejected datagrams.
const REFUSAL_REPORT_INTERVAL: Duration = Duration::from_secs(60);

/// Pause after a socket error, to avoid a busy loop if the error persists.
const SOCKET_ERROR_PAUSE: Duration = Duration::from_millis(100);

/// Channels for the events of the protocol core.
pub(super) struct Publishers {
    pub(super) events: broadcast::Sender<MemberEvent>,
    pub(super) messages: broadcast::Sender<Broadcast>,
}

/// Socket task.
pub(super) struct Runner {
    shared: Arc<Shared>,
    socket: Socket,
    envelope: Envelope,
    publishers: Publishers,
    port_probes: PortProbes,
    streams: Option<Streams>,
    tasks: Option<TaskGroup>,
    waits_for_keys: bool,
    /// Payloads that wait for the first keys, so that a node joins as soon as it has them.
    unsealed: VecDeque<(SocketAddr, Vec<u8>)>,
    refused: u64,
    reported: Option<Instant>,
    log: EventLog,
    /// One byte longer than the limit, to detect datagrams that are too long.
    datagram: Vec<u8>,
    payload: Vec<u8>,
}

impl Runner {
    pub(super) fn new(
        shared: Arc<Shared>,
        socket: Socket,
        envelope: Envelope,
        publishers: Publishers,
    ) -> Self {
        Self {
            shared,
            socket,
            envelope,
            publishers,
            port_probes: PortProbes::new(),
            streams: None,
            tasks: None,
            waits_for_keys: false,
            unsealed: VecDeque::new(),
            refused: 0,
            reported: None,
            log: EventLog::default(),
            datagram: vec![0; MAX_DATAGRAM_LEN + 1],
            payload: Vec::with_capacity(MAX_DATAGRAM_LEN),
        }
    }

    /// Enables port probes and streams, which run as tasks of `tasks`.
    pub(super) fn enable_tasks(&mut self, tasks: TaskGroup, streams: Option<Streams>) {
        self.tasks = Some(tasks);
        self.streams = streams;
    }

    /// Runs until the task group ends it.
    pub(super) async fn run(mut self) {
        self.socket.writable().await;
        loop {
            let deadline = self.flush();
            let due = async {
                match deadline {
                    Some(at) => tokio::time::sleep_until(self.shared.origin + micros(at)).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                () = self.shared.commanded.notified() => {}
                ready = self.socket.readable() => {
                    if let Err(error) = ready {
                        warn!(%error, "gossip socket failed; trying again");
                        tokio::time::sleep(SOCKET_ERROR_PAUSE).await;
                    }
                }
                () = self.envelope.has_keys(), if !self.unsealed.is_empty() => {
                    for (to, payload) in std::mem::take(&mut self.unsealed) {
                        self.send(to, &payload);
                    }
                }
                () = due => {}
            }
            // Handle received datagrams before timeouts: they may contain the awaited answers.
            self.receive();
            let mut swim = self.shared.swim();
            swim.handle_timeout(self.shared.now());
        }
    }

    /// Handles all outputs of the protocol core. Returns its next deadline.
    fn flush(&mut self) -> Option<Time> {
        let mut transmits = Vec::new();
        let mut events = Vec::new();
        let mut payload = Vec::new();
        let deadline = {
            let mut swim = self.shared.swim();
            while let Some(transmit) = swim.poll_transmit(&mut payload) {
                transmits.push((transmit, core::mem::take(&mut payload)));
            }
            while let Some(event) = swim.poll_event() {
                events.push(event);
            }
            swim.poll_timeout()
        };
        for event in events {
            self.publish(event);
        }
        for (transmit, payload) in transmits {
            self.carry_out(transmit, payload);
        }
        deadline
    }

    fn carry_out(&mut self, transmit: Transmit, payload: Vec<u8>) {
        match transmit {
            Transmit::Datagram { to } => self.send(to, &payload),
            Transmit::Knock { to, node } => {
                if let Socket::Memory(socket) = &self.socket {
                    if socket.is_refused(to, node) {
                        self.shared.command(Command::Refused(node));
                    }
                } else if let Some(tasks) = self.tasks.clone()
                    && self.pack(&payload)
                {
                    let datagram = self.payload.clone();
                    self.port_probes.send(
                        &tasks,
                        &self.shared,
                        self.socket.local_addr(),
                        (node, to),
                        datagram,
                    );
                }
            }
            Transmit::Request { to, id } => match self.streams.as_ref().zip(self.tasks.as_ref()) {
                Some((streams, tasks)) => streams.request(tasks, &self.shared, (to, id), payload),
                None => self.shared.stream(StreamEvent::Failed { id }),
            },
            Transmit::Response { id } => self.shared.answers.respond(id, payload),
        }
    }

    fn publish(&mut self, event: Event) {
        match event {
            Event::Member(event) => {
                self.log.write(&event);
                // Fails without subscribers, which is fine.
                let _ = self.publishers.events.send(event);
            }
            Event::LeaveComplete => {
                self.shared.left.send_replace(true);
            }
            Event::Broadcast(message) => {
                let _ = self.publishers.messages.send(message);
            }
        }
    }

    /// Wraps `payload` in its envelope and stores the result in `self.payload`. Returns whether that succeeded.
    fn pack(&mut self, payload: &[u8]) -> bool {
        if let Err(error) = self.envelope.pack(payload, &mut self.payload) {
            self.count(error.code());
            if error != SealError::NoKeys {
                self.waits_for_keys = false;
                warn!(%error, code = error.code(), "gossip datagram not sealed");
            } else if !std::mem::replace(&mut self.waits_for_keys, true) {
                // All probes are lost until the keys arrive.
                info!("gossip waits for its keys");
            }
            return false;
        }
        self.waits_for_keys = false;
        true
    }

    fn send(&mut self, to: SocketAddr, payload: &[u8]) {
        if self.pack(payload) {
            self.socket.send_to(&self.payload, to);
        } else if self.waits_for_keys {
            if self.unsealed.len() == MAX_UNSEALED {
                self.unsealed.pop_front();
            }
            self.unsealed.push_back((to, payload.to_vec()));
        }
    }

    fn receive(&mut self) {
        for _ in 0..BATCH {
            let (len, from) = match self.socket.try_recv_from(&mut self.datagram) {
                Ok(received) => received,
                Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => return,
                Err(error) => {
                    trace!(%error, "gossip datagram not received");
                    continue;
                }
            };
            let datagram = self.datagram.get(..len).unwrap_or_default();
            match self.envelope.unpack(datagram, &mut self.payload) {
                Ok(sender) => {
                    let from = plain_addr(from);
                    let mut swim = self.shared.swim();
                    swim.handle_datagram(self.shared.now(), from, sender, &self.payload);
                }
                Err(refused) => self.reject(plain_addr(from), refused),
            }
        }
    }

    fn count(&self, code: &'static str) {
        let mut dropped = self.shared.dropped();
        let count = dropped.entry(code).or_default();
        *count = count.saturating_add(1);
    }

    /// Counts and logs a rejected datagram. The sender never gets an answer.
    fn reject(&mut self, from: SocketAddr, refused: Rejected) {
        self.count(refused.code());
        self.refused = self.refused.saturating_add(1);
        let due = self
            .reported
            .is_none_or(|at| at.elapsed() >= REFUSAL_REPORT_INTERVAL);
        if due {
            self.reported = Some(Instant::now());
            warn!(%from, reason = refused.code(), total = self.refused, "refused gossip datagram");
        } else {
            debug!(%from, reason = refused.code(), "refused gossip datagram");
        }
    }
}

const fn micros(at: Time) -> Duration {
    Duration::from_micros(at.as_micros())
}
