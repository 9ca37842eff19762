//! Answers to pings, and evaluation of answers to own pings.

use core::time::Duration;

use super::{
    Incoming, MAX_HEALTH, Reply, Swim, Transmit,
    probe::MAX_PROBES,
    state::{Probe, Stage},
};
use crate::{
    Incarnation, Time,
    wire::{AMPLIFICATION_LIMIT, Ack, Item, MAX_STREAM_LEN, Nack, Payload, Ping, PingReq, Relayed, WireAddr},
};

impl Swim {
    pub(super) fn handle_ping(&mut self, now: Time, incoming: &Incoming, ping: Ping) {
        let node = incoming.sender.node;
        if ping.target != self.me.identity.node || incoming.reply == Reply::None {
            return;
        }
        let known = self
            .members
            .get(node)
            .map(|member| member.incarnation.boot_epoch());
        let unknown_sender = known.is_none_or(|epoch| epoch < incoming.sender.boot_epoch);
        let ack = Ack {
            seq: ping.seq,
            digest: self.members.digest().to_le_bytes(),
            observed: WireAddr::new(incoming.from),
            unknown_sender,
        };
        let mut payload = Payload::new(self.answer_budget(incoming, unknown_sender));
        payload.push(&Item::Ack(ack));
        if incoming.accuses_me {
            payload.push(&Item::Update(self.own_update()));
        }
        self.push_update_unless_alive(now, &mut payload, node);
        if !unknown_sender && incoming.reply == Reply::Datagram {
            self.push_updates(now, &mut payload, node);
        }
        self.answer(incoming, payload);
        if !unknown_sender {
            self.compare_digest(now, incoming, ping.digest);
        }
    }

    /// Maximum length of an answer. Datagrams to an unknown sender are limited relative to the request, because its
    /// source address may be forged.
    pub(super) fn answer_budget(&self, incoming: &Incoming, unknown_sender: bool) -> usize {
        match incoming.reply {
            Reply::Stream(_) => MAX_STREAM_LEN,
            Reply::Datagram | Reply::None if unknown_sender => {
                self.settings.max_datagram.min(incoming.len * AMPLIFICATION_LIMIT)
            }
            Reply::Datagram | Reply::None => self.settings.max_datagram,
        }
    }

    /// Sends `payload` as the answer to `incoming`.
    pub(super) fn answer(&mut self, incoming: &Incoming, payload: Payload) {
        match incoming.reply {
            Reply::Datagram => self.transmit(Transmit::Datagram { to: incoming.from }, payload),
            Reply::Stream(id) => self.transmit(Transmit::Response { id }, payload),
            Reply::None => {}
        }
    }

    pub(super) fn handle_ack(&mut self, now: Time, incoming: &Incoming, ack: Ack) {
        let Some(probe) = self.probes.get(&ack.seq).copied() else {
            return;
        };
        let epoch = incoming.sender.boot_epoch;
        if probe.target != incoming.sender.node || epoch < probe.incarnation.boot_epoch() {
            return;
        }
        self.finish_probe(ack.seq);
        self.stream_acks = match incoming.reply {
            Reply::Datagram => 0,
            Reply::Stream(_) | Reply::None => self.stream_acks.saturating_add(1),
        };
        match probe.stage {
            // A repeated ping gives no valid sample: it is unknown which ping was answered (RFC 6298, section 3).
            Stage::Direct => {
                self.improve_health(now);
                let took = now.since(probe.sent);
                self.rtt.sample(took);
                if let Some(member) = self.members.get_mut(probe.target) {
                    member.rtt.sample(took);
                }
            }
            Stage::Repeat | Stage::Indirect { .. } | Stage::Stream { .. } => self.improve_health(now),
            Stage::Relay { to, asker, seq } => {
                self.send(now, to, asker, &Item::Relayed(Relayed { seq }));
            }
            Stage::Heal => {}
        }
        self.observe(now, ack.observed);
        if ack.unknown_sender || epoch > probe.incarnation.boot_epoch() {
            self.pull_from(now, incoming);
        } else {
            self.compare_digest(now, incoming, ack.digest);
        }
    }

    pub(super) fn handle_ping_req(&mut self, now: Time, incoming: &Incoming, request: PingReq) {
        let known = self.members.contains(incoming.sender.node);
        let Some(addr) = request.addr.resolve(None) else {
            return;
        };
        if !known || self.probes.len() >= MAX_PROBES || self.me.leaving || incoming.reply != Reply::Datagram {
            return;
        }
        let target = request.target;
        let known = self.members.get(target).map(|member| member.incarnation);
        let longest = self.settings.period * (MAX_HEALTH + 1);
        let timeout = (Duration::from_millis(request.wait_ms.into()) * 4 / 5).min(longest);
        let probe = Probe {
            target,
            incarnation: known.unwrap_or(Incarnation::first(rivven_types::BootEpoch(0))),
            sent: now,
            timeout,
            stage: Stage::Relay {
                to: incoming.from,
                asker: incoming.sender.node,
                seq: request.seq,
            },
        };
        self.launch(now, probe, addr, timeout);
    }

    pub(super) fn handle_relayed(&mut self, now: Time, incoming: &Incoming, relayed: Relayed) {
        let asked = self
            .probes
            .get(&relayed.seq)
            .is_some_and(|p| matches!(p.stage, Stage::Indirect { .. } | Stage::Stream { .. }));
        if asked && self.members.contains(incoming.sender.node) {
            self.finish_probe(relayed.seq);
            self.improve_health(now);
        }
    }

    pub(super) fn handle_nack(&mut self, incoming: &Incoming, nack: Nack) {
        let known = self.members.contains(incoming.sender.node);
        let stage = self.probes.get_mut(&nack.seq).map(|probe| &mut probe.stage);
        if let Some(Stage::Indirect { asked, nacks } | Stage::Stream { asked, nacks }) = stage
            && known
        {
            *nacks = (*nacks + 1).min(*asked);
        }
    }
}
