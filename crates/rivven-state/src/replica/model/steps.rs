//! [`NodeStep`]: the steps that the modelled nodes take. This module replaces the nodes' async tasks, but calls the
//! production code for the decisions.

use std::collections::BTreeSet;

use rivven_cluster::{NodeId, raft::internal::MemberEdit};

use super::{
    log::{GENERATION, Logged, Task},
    node::{Activity, ChosenSource, Need, Node, OpenComparison, Role},
    program::MIGRATION,
    world::{NODES, Product, Rule, Stage, World},
};
use crate::{
    group::members::{self, Plan},
    local::upgrade,
    machine::image::Mark,
    queue::Command,
    replica::{
        source::{ImageReceiver, ReceivedImage, gives_up_alignment, origin_of_image},
        verdict::{Poll, Verdict, digests_at, is_comparable},
    },
    state::planted::is_planted,
    wire::{Digest, LastHash},
};

/// Step of one node.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum NodeStep {
    Start,
    /// The replica takes the next task from its queue: it applies a command, hashes its data, or notices a gap.
    Follow,
    /// The replica chooses the given node as the source from which to copy data, and asks that source where its data
    /// came from.
    Ask(NodeId),
    /// The replica installs a copy of its source's data, or abandons that source.
    Receive,
    /// During an upgrade, the replica was told to copy the data of other replicas, but none of them can send it. The
    /// replica gives up the copy, and continues with its own data.
    Resume,
    /// The node learns from the cluster's log that the new version is in use.
    LearnVersion,
    /// A node that has lost its log, and has been removed from the Raft group, creates an empty log to join again.
    Join,
    /// The leader takes the next step of its [`Plan`].
    Lead,
    /// The leader appends the entry that begins the new version.
    BeginVersion,
    /// The replica compares its own hash with the hashes that the other replicas have computed so far.
    Judge,
}

impl World {
    /// Returns the steps to try next, each with the node that takes it. A step may still turn out to be impossible.
    pub(super) fn candidate_steps(&self, product: &Product) -> Vec<(NodeId, NodeStep)> {
        let mut steps = Vec::new();
        for (id, node) in NODES.into_iter().zip(&self.nodes) {
            match &node.activity {
                Activity::Down => steps.push((id, NodeStep::Start)),
                Activity::Applying if self.has_task(product, id) => steps.push((id, NodeStep::Follow)),
                Activity::Refilling { need, request: None } => {
                    let receiver = ImageReceiver {
                        node: id,
                        version: node.version,
                        generation: GENERATION,
                    };
                    let interruption = need.to_interruption();
                    let sources = receiver.sources(&interruption, &self.reports());
                    if gives_up_alignment(&interruption, node.is_upgrading(), &sources) {
                        steps.push((id, NodeStep::Resume));
                    }
                    steps.extend(sources.into_iter().map(|source| (id, NodeStep::Ask(source))));
                }
                Activity::Refilling { request: Some(_), .. } => steps.push((id, NodeStep::Receive)),
                Activity::Applying | Activity::Stopped => {}
            }
            if node.is_running() && node.version_in_use < self.version {
                steps.push((id, NodeStep::LearnVersion));
            }
            if node.is_running() && !node.has_log && node.role == Role::Removed {
                steps.push((id, NodeStep::Join));
            }
        }
        steps.extend(self.leader_steps(product));
        let judges = NODES.into_iter().filter(|id| self.node(*id).comparison.is_some());
        steps.extend(judges.map(|id| (id, NodeStep::Judge)));
        steps
    }

    /// Takes one of [`Self::candidate_steps`]. Returns `None` if the node has to wait.
    pub(super) fn take(&mut self, product: &Product, id: NodeId, step: NodeStep) -> Option<()> {
        match step {
            NodeStep::Start => self.node_mut(id).start(),
            NodeStep::Follow => self.follow(product, id)?,
            NodeStep::Ask(source) => self.ask(id, source),
            NodeStep::Receive => self.receive(product, id)?,
            NodeStep::Resume => self.node_mut(id).activity = Activity::Applying,
            NodeStep::LearnVersion => self.learn_version(id),
            NodeStep::Join => self.node_mut(id).has_log = true,
            NodeStep::Lead => self.lead(product, id)?,
            NodeStep::BeginVersion => self.log.entries.push(Logged::NewVersion),
            NodeStep::Judge => self.judge(id),
        }
        if self.node(id).is_applying() {
            // Before a real replica goes idle, it polls its queue once more, which removes the applied items. To model
            // this, poll the queue here, and keep the resulting position if the replica has nothing left to do.
            let polled = self.poll(product, id);
            if matches!(polled.task, Task::Wait) {
                self.node_mut(id).position = polled.position;
            }
        }
        Some(())
    }

    pub(super) fn has_task(&self, product: &Product, id: NodeId) -> bool {
        !matches!(self.poll(product, id).task, Task::Wait)
    }

    /// Possible steps of the leader. In the model, the leader is the first voter that is running and has its log.
    fn leader_steps(&self, product: &Product) -> Vec<(NodeId, NodeStep)> {
        let is_full_voter = |node: &Node| node.role == Role::Voter && node.has_log;
        let may_lead = |id: &NodeId| is_full_voter(self.node(*id)) && self.node(*id).is_running();
        let Some(id) = NODES.into_iter().find(may_lead) else {
            return Vec::new();
        };
        let leader = self.node(id);
        let mut steps = Vec::new();
        if leader.version > self.version || !self.nodes.iter().all(is_full_voter) {
            steps.push((id, NodeStep::Lead));
        }
        let migrations = &product.programs.of(leader.version).migrations;
        let needed = migrations.last_up_to(leader.version_in_use);
        let lacks_migration = leader.data.is_some_and(|data| needed > data.migrated);
        if leader.is_applying() && lacks_migration && !self.log.entries.contains(&Logged::NewVersion) {
            steps.push((id, NodeStep::BeginVersion));
        }
        steps
    }

    /// Models `Applier::follow`.
    fn follow(&mut self, product: &Product, id: NodeId) -> Option<()> {
        let polled = self.poll(product, id);
        let node = self.node_mut(id);
        node.position = polled.position;
        match polled.task {
            Task::Apply(command) => self.apply(product, id, command),
            // A replica finishes one comparison before it starts the next.
            Task::Compare(_) if node.comparison.is_some() => return None,
            Task::Compare(comparison_id) => hash(node, comparison_id),
            Task::Gap { is_in_log: true } => node.position.removed = 0,
            Task::Gap { is_in_log: false } => node.interrupt(Need::Gap),
            Task::Wait => return None,
        }
        Some(())
    }

    /// Models `Applier::apply`.
    fn apply(&mut self, product: &Product, id: NodeId, logged: Command) {
        let program = product.programs.of(self.node(id).version);
        let is_expected = logged.version <= program.version || self.node(id).was_rolled_back_late;
        self.require(Rule::KnownVersion, is_expected);
        if program.lacked_version(std::slice::from_ref(&logged)).is_some() {
            self.node_mut(id).activity = Activity::Stopped;
            return;
        }
        let mut data = self.node(id).data.unwrap();
        data.index = logged.index();
        for command in program.migrations.insert_into(vec![logged], &mut data.migrated) {
            if program.check(command.version, &command.bytes).is_err() {
                self.node_mut(id).activity = Activity::Stopped;
                return;
            }
            match command.bytes[0] {
                MIGRATION => data.history.add_migration(command.index()),
                number => data.history.add_command(number),
            }
        }
        self.node_mut(id).data = Some(data);
        let expected = self.log.expected(data.index);
        self.require(Rule::EachCommandOnce, data.history.commands == expected.commands);
        self.require(
            Rule::MigrationAtOneEntry,
            data.history.migrations == expected.migrations,
        );
    }

    /// Models `Applier::refill`, up to the request for the image.
    fn ask(&mut self, id: NodeId, source: NodeId) {
        let origin = self.node(source).told_origin();
        let node = self.node_mut(id);
        node.origin.last_hash = LastHash::Missing;
        node.comparison = None;
        if let Activity::Refilling { request, .. } = &mut node.activity {
            *request = Some(ChosenSource { source, origin });
        }
    }

    /// Models `Replica::send`. Also models the parts of `Replica::receive` and `Applier::refill` that follow the
    /// request for the data.
    fn receive(&mut self, product: &Product, id: NodeId) -> Option<()> {
        let node = self.node(id);
        let Activity::Refilling { need, request } = node.activity.clone() else {
            return None;
        };
        let request = request?;
        let source = self.node(request.source);
        let image = source.data.filter(|_| source.is_applying());
        let readable = image.and_then(|image| image.read_by(node.version));
        let origin = request
            .origin
            .and_then(|before| origin_of_image(before, source.told_origin()));
        let Some((data, origin)) = readable.zip(origin) else {
            self.node_mut(id).interrupt(need);
            return Some(());
        };
        if !mark(data.index).has_reached(mark(self.poll(product, id).floor)) {
            return None;
        }
        let received = ReceivedImage {
            source: request.source,
            origin,
            index: data.index,
            is_converted: source.version < node.version,
        };
        // `has_sent_image` only keeps a comparison from confirming copied data. If the source's data is not recorded as
        // a copy, the flag has no effect. Leave it unset then, to keep the number of model states small.
        let source = self.node_mut(request.source);
        if let Some(comparison) = &mut source.comparison {
            comparison.has_sent_image = source.origin.copied_from.is_some();
        }
        let node = self.node_mut(id);
        node.activity = Activity::Applying;
        node.data = Some(data);
        // The image is stored as it was received, without conversion to the receiver's version.
        node.stored = image;
        node.origin = received.origin_of_copy();
        if !node.is_upgrading() {
            node.digests.clear();
        }
        Some(())
    }

    /// Models `Applier::update_record`.
    fn learn_version(&mut self, id: NodeId) {
        let version = self.version;
        let node = self.node_mut(id);
        node.version_in_use = version;
        if version > node.version {
            node.activity = Activity::Stopped;
        }
    }

    /// Models one round of `leading::run`. In the model, the change that the leader proposes is committed at once.
    fn lead(&mut self, product: &Product, id: NodeId) -> Option<()> {
        match self.plan(product, id).next()? {
            members::Step::Edit(MemberEdit::Add(node, ..) | MemberEdit::Demote(node)) => {
                self.node_mut(node).role = Role::Learner;
            }
            members::Step::Edit(MemberEdit::Promote(node)) => self.node_mut(node).role = Role::Voter,
            members::Step::Edit(MemberEdit::Remove(node)) => self.node_mut(node).role = Role::Removed,
            members::Step::Upgrade(version) if version > self.version => {
                self.version = version;
                let open = self.nodes.iter().filter_map(|node| node.data);
                let conversions = BTreeSet::from_iter(open.map(|data| data.converted_at));
                self.require(Rule::AlignedAtUpgrade, conversions.len() <= 1);
            }
            members::Step::Edit(MemberEdit::Finish)
            | members::Step::Upgrade(_)
            | members::Step::HandOver(_)
            | members::Step::Found => return None,
        }
        Some(())
    }

    fn plan(&self, product: &Product, id: NodeId) -> Plan {
        let leader = self.node(id);
        let reports = self.reports();
        let members = upgrade::members_to_align(NODES.into(), leader.version, &reports);
        let is_aligned = members.filter(|_| leader.is_upgrading()).is_some_and(|members| {
            let origins = Vec::from_iter(members.iter().map(|member| self.node(*member).told_origin()));
            upgrade::are_all_aligned(&origins)
        });
        let mut group = product.cluster.clone();
        group
            .nodes
            .retain(|member, _| self.node(*member).role != Role::Removed);
        group.configs = vec![self.voters()];
        Plan {
            me: id,
            is_leaving: false,
            controller: Some(id),
            cluster: product.cluster.clone(),
            group,
            is_founded: true,
            version: leader.version_in_use,
            reports,
            is_aligned,
        }
    }

    fn voters(&self) -> BTreeSet<NodeId> {
        let is_voter = |id: &NodeId| self.node(*id).role == Role::Voter;
        NODES.into_iter().filter(is_voter).collect()
    }

    /// Models the part of `compare::compare` after the data is hashed, including `compare::ask`.
    fn judge(&mut self, id: NodeId) {
        let comparison = self.node_mut(id).comparison.take().unwrap();
        let version = self.node(id).version;
        let mut reports = self.reports();
        let upgrading = upgrade::members_to_align(NODES.into(), version, &reports);
        reports.retain(|_, report| is_comparable(report, version, GENERATION, comparison.is_alignment));
        let digests = digests_at(&reports, comparison.own.id);
        if digests.len() <= 1 {
            return;
        }
        let has_all_upgraded = upgrading.is_some_and(|members| members.iter().eq(digests.keys()));
        let source_of = |other: &NodeId| Some((*other, self.node(*other).origin.copied_from?));
        let poll = Poll {
            me: id,
            sources: digests.keys().filter_map(source_of).collect(),
            digests,
            voters: self.voters(),
            members: NODES.into(),
        };
        let node = self.node_mut(id);
        if comparison.is_alignment {
            if has_all_upgraded
                && node.is_upgrading()
                && let Some(chosen) = poll.side_to_copy()
            {
                outvote(node, chosen);
            }
            return;
        }
        let may_confirm = !comparison.has_sent_image || is_planted("state-confirmation-after-image");
        if may_confirm && poll.confirms(comparison.own) {
            node.origin.copied_from = None;
        }
        match poll.judge(comparison.own) {
            Verdict::Outvoted(majority) => {
                let is_replaced = outvote(node, majority);
                self.require(Rule::SoundDataStays, comparison.had_drifted || !is_replaced);
            }
            Verdict::Disputed(_) => {
                if let Stage::LastComparison { is_disputed } = &mut self.stage {
                    *is_disputed = true;
                }
            }
            Verdict::Agreed | Verdict::OtherAnswers(_) => {}
        }
    }
}

/// Models `Applier::compare`, and `compare::compare` up to the hash.
fn hash(node: &mut Node, id: u64) {
    let data = node.data.unwrap();
    let own = Digest {
        id,
        state: data.content_hash(),
        answers: None,
    };
    node.digests.retain(|digest| digest.id != id);
    node.digests.push(own);
    let is_alignment = node.is_upgrading();
    if is_alignment {
        node.origin.last_hash = LastHash::Known { id, state: own.state };
    }
    node.comparison = Some(OpenComparison {
        own,
        is_alignment,
        has_sent_image: false,
        had_drifted: data.has_drifted,
    });
}

/// Marks the replica as outvoted by `majority`, if the replica is still applying commands. Returns whether the replica
/// was marked.
fn outvote(node: &mut Node, majority: Vec<NodeId>) -> bool {
    let is_current = node.is_applying();
    if is_current {
        node.interrupt(Need::Outvoted(majority));
    }
    is_current
}

fn mark(index: u64) -> Mark {
    Mark {
        generation: GENERATION,
        index,
        ..Mark::default()
    }
}
