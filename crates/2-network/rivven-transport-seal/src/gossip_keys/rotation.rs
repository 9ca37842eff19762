//! Execution of the steps that [`plan`] decides.

use std::{collections::BTreeMap, future::Future, sync::Arc};

use futures_util::{StreamExt as _, stream};
use rivven_transport_rpc::{CallError, Transport};
use rivven_types::NodeId;

use super::{Answer, KeyDemand, KeyMember, KeyRingStore, KeyStep, RotationPolicy, plan};
use crate::datagram::{GossipKey, KeyRing};

/// Maximum number of concurrent offers to members.
const CONCURRENT_OFFERS: usize = 32;

/// Maximum number of steps in one round. A rotation needs two: stage and activate.
const MAX_STEPS: usize = 4;

/// Input of one round.
#[derive(Clone, Debug)]
pub struct RotationInput {
    /// Raft term in which this node may change the keys. A ring of a later term supersedes.
    pub term: u64,
    /// Milliseconds since 1970. The clock may be wrong.
    pub now_ms: u64,
    /// Members of the cluster, this node included, and whether each may be sealing datagrams.
    pub members: BTreeMap<NodeId, bool>,
    /// Reasons for a new key other than its age.
    pub demand: KeyDemand,
    /// Timing of the rotation.
    pub policy: RotationPolicy,
}

/// Rotates the keys of a cluster. Runs on the controller; its state can be lost without harm.
#[derive(Debug, Default)]
pub struct KeyRotation {
    answers: BTreeMap<NodeId, Answer>,
}

impl KeyRotation {
    /// Rotation without any answers yet.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Offers the ring to live members that do not have it, and changes it if a step is due. Returns the
    /// executed steps.
    ///
    /// `confirm` is called before each change and returns whether this node may still change keys: a quorum
    /// knows of no later term. Cancel safe.
    pub async fn round<F: Future<Output = bool>>(
        &mut self,
        keyring: &Arc<KeyRingStore>,
        transport: &Transport,
        input: &RotationInput,
        confirm: impl Fn() -> F,
    ) -> Vec<KeyStep> {
        self.answers.retain(|node, _| input.members.contains_key(node));
        let mut done = Vec::new();
        let mut demand = input.demand;
        for _ in 0..MAX_STEPS {
            self.tell(keyring, transport, input).await;
            let ring = keyring.held();
            let members = self.members(input);
            let Some(step) = plan(ring.as_deref(), &members, demand, input.now_ms, &input.policy) else {
                break;
            };
            if !confirm().await {
                break;
            }
            let Some(changed) = apply(step, ring.as_deref(), input) else {
                break;
            };
            if let Err(error) = keyring.adopt(changed).await {
                tracing::error!(code = error.code(), %error, "gossip keys not changed");
                break;
            }
            tracing::info!(
                term = input.term,
                ?step,
                "executed a step of the gossip key rotation"
            );
            demand.by_hand &= !matches!(step, KeyStep::Stage { .. });
            done.push(step);
        }
        done
    }

    /// Live members that have not acknowledged the current ring.
    #[must_use]
    pub fn waiting_for(&self, keyring: &KeyRingStore, input: &RotationInput) -> Vec<NodeId> {
        let held = keyring.held().map(|ring| Answer::Holds(ring.version()));
        let live = input.members.iter().filter(|(_, alive)| **alive);
        live.map(|(node, _)| *node)
            .filter(|node| self.answers.get(node).copied() != held)
            .collect()
    }

    fn members(&self, input: &RotationInput) -> Vec<KeyMember> {
        let member = |(node, alive): (&NodeId, &bool)| KeyMember {
            alive: *alive,
            answer: self.answers.get(node).copied().unwrap_or_default(),
        };
        input.members.iter().map(member).collect()
    }

    /// Offers the ring to members that are behind, and adopts a newer ring from members that are ahead.
    async fn tell(&mut self, keyring: &Arc<KeyRingStore>, transport: &Transport, input: &RotationInput) {
        let local = transport.local().node;
        let ring = keyring.held();
        let held = ring
            .as_ref()
            .map_or(Answer::Empty, |ring| Answer::Holds(ring.version()));
        let behind: Vec<NodeId> = input
            .members
            .iter()
            .filter(|(node, alive)| **alive && **node != local && self.answers.get(node) != Some(&held))
            .map(|(node, _)| *node)
            .collect();
        let asked = stream::iter(behind).map(|node| {
            let ring = ring.clone();
            async move { (node, ask(keyring, transport, node, ring.as_deref()).await) }
        });
        let answers: Vec<(NodeId, Answer)> = asked.buffer_unordered(CONCURRENT_OFFERS).collect().await;
        self.answers.extend(answers);
        // A ring adopted in the meantime counts as this node's own answer.
        let held = keyring.held();
        let own = held.map_or(Answer::Empty, |ring| Answer::Holds(ring.version()));
        self.answers.insert(local, own);
    }
}

/// Offers `ring` to one member, or asks for its ring if there is none to offer. Adopts a newer one.
async fn ask(
    keyring: &Arc<KeyRingStore>,
    transport: &Transport,
    node: NodeId,
    ring: Option<&KeyRing>,
) -> Answer {
    let asked = async {
        let Some(ring) = ring else {
            let has = keyring.fetch(transport, node).await?;
            return Ok(match keyring.held().filter(|_| has) {
                Some(ring) => Answer::Holds(ring.version()),
                None => Answer::Empty,
            });
        };
        let held = keyring.offer(transport, node, ring).await?;
        if held > ring.version() {
            keyring.fetch(transport, node).await?;
        }
        Ok::<_, CallError>(Answer::Holds(held))
    };
    match asked.await {
        Ok(answer) => answer,
        Err(error) => {
            tracing::debug!(peer = node, %error, "gossip keys not acknowledged");
            Answer::None
        }
    }
}

/// Ring after `step`; `None` if the step does not apply or no key can be generated.
fn apply(step: KeyStep, ring: Option<&KeyRing>, input: &RotationInput) -> Option<KeyRing> {
    let generate = || match GossipKey::generate() {
        Ok(key) => Some(key),
        Err(error) => {
            tracing::error!(code = error.code(), %error, "cannot generate a gossip key");
            None
        }
    };
    let term = input.term;
    let now_ms = input.now_ms;
    match (step, ring) {
        (KeyStep::Found, None) => Some(KeyRing::create(generate()?, term, now_ms)),
        (KeyStep::Stage { urgent }, Some(ring)) => {
            Some(ring.stage(generate()?, term, now_ms, input.demand.removals, urgent))
        }
        (KeyStep::Activate, Some(ring)) => Some(ring.activate(term, now_ms)),
        (KeyStep::Retire, Some(ring)) => Some(ring.retire(term, now_ms)),
        (KeyStep::Found, Some(_)) | (KeyStep::Stage { .. } | KeyStep::Activate | KeyStep::Retire, None) => {
            None
        }
    }
}
