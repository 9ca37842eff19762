//! Member records: role, zone, priority and requested changes of each member, in the replicated state.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use rivven_kv::Refusal;
use rivven_types::{InstanceId, NodeId, PeerAddr, codes};
use serde::{Deserialize, Serialize};

use crate::{RefoundingCause, system::Refound};

/// Maximum number of members of one group, voters and learners together. Further join requests are refused.
pub const MAX_MEMBERS: usize = 128;

/// Default leadership priority.
pub const DEFAULT_PRIORITY: u16 = 100;

/// Highest leadership priority. Higher values are lowered to it.
pub const MAX_PRIORITY: u16 = 1_000;

/// Maximum number of removed node ids that are kept, and of fenced data directories. The oldest are dropped first;
/// they are not members anyway.
const MAX_REMEMBERED: usize = 1_024;

/// Maximum number of named node ids that have no record. Further ids need `member add`.
const MAX_NAMED: usize = 1_024;

/// Longest name of a zone, in bytes.
const MAX_ZONE_BYTES: usize = 256;

/// Role of a member: whether it may vote.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MemberRole {
    /// Votes if the group needs another voter; otherwise a learner on standby.
    #[default]
    Auto,
    /// Votes as soon as it has caught up, even beyond the target number of voters.
    Voter,
    /// Never votes.
    Observer,
}

impl MemberRole {
    /// Name as in configurations and JSON.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Auto => "auto",
            Self::Voter => "voter",
            Self::Observer => "observer",
        }
    }
}

/// Record of one member. A member without a record has the role [`MemberRole::Auto`], no zone and the default
/// priority.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberRecord {
    /// Role from the node's own configuration.
    pub configured: MemberRole,
    /// Role set by an operator; overrides `configured`.
    pub(crate) ordered: Option<MemberRole>,
    /// Zone name; empty for no zone.
    pub zone: String,
    /// Data directory of the member or joining node, if known.
    pub instance: Option<InstanceId>,
    /// Address that the node announced.
    pub addr: Option<PeerAddr>,
    /// Whether the member is to be removed permanently.
    pub(crate) leaving: bool,
    /// Whether the member may be demoted even if the group then tolerates no further failure.
    pub(crate) forced: bool,
    /// Leadership priority from the node's own configuration.
    pub(crate) priority: u16,
}

impl Default for MemberRecord {
    fn default() -> Self {
        Self {
            configured: MemberRole::Auto,
            ordered: None,
            zone: String::new(),
            instance: None,
            addr: None,
            leaving: false,
            forced: false,
            priority: DEFAULT_PRIORITY,
        }
    }
}

impl MemberRecord {
    pub(crate) fn role(&self) -> MemberRole {
        self.ordered.unwrap_or(self.configured)
    }
}

/// Announcement of a node: a request to join, or the current address and configuration of a member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinRequest {
    /// The node.
    pub node: NodeId,
    /// Id of its data directory.
    pub instance: InstanceId,
    /// Address for other members.
    pub addr: PeerAddr,
    /// Zone name; empty for no zone.
    pub zone: String,
    /// Requested role.
    pub role: MemberRole,
    /// Leadership priority.
    pub priority: u16,
}

/// Change of the member records, as written to the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemberCommand {
    /// A new or existing member announces its address and configuration.
    Join(JoinRequest),
    /// An operator sets the role of a node.
    Order {
        /// Member that the command concerns.
        node: NodeId,
        /// Role that an operator has chosen.
        role: MemberRole,
    },
    /// An operator allows a removed or unknown node id to join.
    Welcome {
        /// Member that the command concerns.
        node: NodeId,
        /// Role that an operator has chosen, if any.
        role: Option<MemberRole>,
    },
    /// An operator removes a member permanently.
    Leave {
        /// Member that the command concerns.
        node: NodeId,
        /// Data directory from the Raft membership, to be fenced as well.
        instance: Option<InstanceId>,
        /// Reason for overriding the safety checks.
        forced: Option<String>,
    },
    /// Fences the lost data directory of a member. The node id can join again with another one.
    Replace {
        /// Member that the command concerns.
        node: NodeId,
        /// Data directory that is shut out.
        lost: Option<InstanceId>,
        /// Reason for overriding the safety checks.
        forced: Option<String>,
    },
    /// A leaving member is no longer in the Raft membership: blocks its id.
    Forget {
        /// Member that the command concerns.
        node: NodeId,
    },
    /// Names node ids that may join, unless they were removed. From the first such command on, the group admits only
    /// named nodes. Needs [`MemberCommand::NAMES_LEVEL`].
    Name {
        /// Ids to name.
        nodes: BTreeSet<NodeId>,
    },
}

impl MemberCommand {
    /// Level of the feature `rivven` from which on a group keeps named ids, and a restore keeps the removed ids.
    pub const NAMES_LEVEL: u32 = 10;

    /// Longest reason of a forced change, in bytes.
    pub const MAX_REASON_BYTES: usize = 256;

    /// Refuses texts that are too long, both before the proposal and when the command is applied.
    pub(crate) fn check(&self) -> Result<(), Refusal> {
        let (text, limit, what) = match self {
            Self::Join(join) => (Some(&join.zone), MAX_ZONE_BYTES, "zone"),
            Self::Leave { forced, .. } | Self::Replace { forced, .. } => {
                (forced.as_ref(), Self::MAX_REASON_BYTES, "reason")
            }
            Self::Order { .. } | Self::Welcome { .. } | Self::Forget { .. } | Self::Name { .. } => {
                return Ok(());
            }
        };
        if text.is_some_and(|text| text.len() > limit) {
            let message = format!("a {what} has at most {limit} bytes; shorten it");
            return Err(Refusal::new(codes::MEMBER_TEXT_TOO_LONG, message));
        }
        Ok(())
    }
}

/// Rule of admission, and the node ids that may join although they have no record.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Names {
    /// Whether a node needs a record or a name to join.
    are_required: bool,
    nodes: BTreeSet<NodeId>,
}

/// All member records, removed node ids and fenced data directories.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Records {
    members: BTreeMap<NodeId, MemberRecord>,
    /// Removed node ids, oldest first.
    removed: VecDeque<NodeId>,
    /// Fenced data directories, oldest first.
    fenced: VecDeque<InstanceId>,
    pub(crate) names: Names,
}

impl Records {
    /// Record of the node, if it has one.
    pub fn get(&self, node: NodeId) -> Option<&MemberRecord> {
        self.members.get(&node)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (NodeId, &MemberRecord)> {
        self.members.iter().map(|(node, record)| (*node, record))
    }

    pub(crate) fn role(&self, node: NodeId) -> MemberRole {
        self.get(node).map_or(MemberRole::Auto, MemberRecord::role)
    }

    /// Priority of the node for leadership.
    pub fn priority(&self, node: NodeId) -> u16 {
        self.get(node).map_or(DEFAULT_PRIORITY, |record| record.priority)
    }

    /// Zone of the node; `None` for no zone.
    pub(crate) fn zone(&self, node: NodeId) -> Option<&str> {
        self.get(node)
            .map(|record| record.zone.as_str())
            .filter(|zone| !zone.is_empty())
    }

    pub(crate) fn is_leaving(&self, node: NodeId) -> bool {
        self.get(node).is_some_and(|record| record.leaving)
    }

    pub(crate) fn is_forced(&self, node: NodeId) -> bool {
        self.get(node).is_some_and(|record| record.forced)
    }

    pub(crate) fn is_removed(&self, node: NodeId) -> bool {
        self.removed.contains(&node)
    }

    /// Ids of removed nodes.
    pub fn removed(&self) -> BTreeSet<NodeId> {
        self.removed.iter().copied().collect()
    }

    pub(crate) fn is_fenced(&self, instance: InstanceId) -> bool {
        self.fenced.contains(&instance)
    }

    /// Fenced data directories.
    pub fn fenced(&self) -> BTreeSet<InstanceId> {
        self.fenced.iter().copied().collect()
    }

    /// Whether the group admits only named nodes.
    pub const fn requires_names(&self) -> bool {
        self.names.are_required
    }

    /// Ids that may join, and have no record yet.
    pub fn named(&self) -> BTreeSet<NodeId> {
        self.names.nodes.clone()
    }

    /// Whether `node` has a record or a name.
    pub(crate) fn is_named(&self, node: NodeId) -> bool {
        self.members.contains_key(&node) || self.names.nodes.contains(&node)
    }

    /// Command that names `nodes`, or `None` if it would change nothing.
    pub fn naming(&self, mut nodes: BTreeSet<NodeId>) -> Option<MemberCommand> {
        nodes.retain(|node| self.can_name(*node));
        let changes = !nodes.is_empty() || !self.names.are_required;
        changes.then_some(MemberCommand::Name { nodes })
    }

    /// Checks that `node` needs no name to join, or has one. [`Self::apply`] has its own refusal for a removed id.
    ///
    /// # Errors
    /// The group admits only named nodes, and nobody has named this one.
    pub fn check_named(&self, node: NodeId) -> Result<(), Refusal> {
        if self.names.are_required && !self.is_named(node) && !self.is_removed(node) {
            return Err(Self::unnamed(node));
        }
        Ok(())
    }

    /// Number of records.
    pub fn count(&self) -> usize {
        self.members.len()
    }

    /// Removed node ids and fenced data directories for a snapshot, oldest first.
    pub(crate) fn blocked(&self) -> (&VecDeque<NodeId>, &VecDeque<InstanceId>) {
        (&self.removed, &self.fenced)
    }

    /// Restores the lists of [`Self::blocked`] from a snapshot.
    pub(crate) fn restore_blocked(&mut self, (removed, fenced): (VecDeque<NodeId>, VecDeque<InstanceId>)) {
        for node in removed {
            self.removed.push_back(node);
            drop_oldest(&mut self.removed);
        }
        for instance in fenced {
            self.fence(instance);
        }
    }

    /// Restores a record from a snapshot.
    pub(crate) fn restore(&mut self, node: NodeId, record: MemberRecord) -> Result<(), String> {
        *self.entry(node).map_err(|refusal| refusal.to_string())? = record;
        Ok(())
    }

    /// Applies a command. A refused command changes nothing.
    ///
    /// # Errors
    /// The command is invalid, or the records do not allow it.
    pub fn apply(&mut self, command: MemberCommand) -> Result<(), Refusal> {
        command.check()?;
        match command {
            MemberCommand::Join(join) => {
                self.admit(join.node, join.instance)?;
                self.check_named(join.node)?;
                let record = self.entry(join.node)?;
                record.instance = Some(join.instance);
                record.addr = Some(join.addr);
                record.zone = join.zone;
                record.configured = join.role;
                record.priority = join.priority.min(MAX_PRIORITY);
            }
            MemberCommand::Order { node, role } => self.entry(node)?.ordered = Some(role),
            MemberCommand::Welcome { node, role } => {
                self.removed.retain(|removed| *removed != node);
                let record = self.entry(node)?;
                record.ordered = role.or(record.ordered);
            }
            MemberCommand::Leave {
                node,
                instance,
                forced,
            } => {
                let record = self.entry(node)?;
                record.instance = record.instance.or(instance);
                record.leaving = true;
                record.forced = forced.is_some();
            }
            MemberCommand::Replace { node, lost, forced } => {
                let record = self.entry(node)?;
                let known = record.instance.take();
                record.addr = None;
                record.forced = forced.is_some();
                for instance in lost.into_iter().chain(known) {
                    self.fence(instance);
                }
            }
            MemberCommand::Forget { node } => {
                if let Some(instance) = self.members.remove(&node).and_then(|record| record.instance) {
                    self.fence(instance);
                }
                self.block(node);
            }
            MemberCommand::Name { nodes } => {
                self.names.are_required = true;
                nodes.into_iter().for_each(|node| self.name(node));
            }
        }
        Ok(())
    }

    /// Keeps one member with its record and fences every other data directory.
    ///
    /// The ids of the other nodes stay free, so that each can join again with an empty data directory. After
    /// a recovery, ids whose data directory is unknown are blocked, because their old state could not be
    /// recognised.
    ///
    /// With `keeps_names`, the other members stay named, and ids that were removed or are leaving stay blocked.
    pub(crate) fn refound(&mut self, refound: &Refound, keeps_names: bool) {
        let Refound { record, addr, lost } = refound;
        let mut own = self.members.remove(&record.node).unwrap_or_default();
        let before = own.instance.replace(record.instance);
        own.addr = Some(addr.clone());
        own.ordered = None;
        (own.leaving, own.forced) = (false, false);
        if record.cause == RefoundingCause::Restored {
            // Nodes of the original cluster cannot connect to the restored one, so every node announces its
            // zone anew.
            own = MemberRecord {
                instance: own.instance,
                addr: own.addr,
                ..MemberRecord::default()
            };
            if !keeps_names {
                self.removed.clear();
            }
        }
        let known = std::mem::take(&mut self.members);
        let instances = known.values().filter_map(|other| other.instance);
        let instances: Vec<InstanceId> = instances
            .chain(lost.values().copied().flatten())
            .chain(before)
            .collect();
        for instance in instances.into_iter().filter(|lost| *lost != record.instance) {
            self.fence(instance);
        }
        for (node, member) in lost {
            let bound = member.or_else(|| known.get(node).and_then(|other| other.instance));
            if bound.is_none() && record.cause != RefoundingCause::Restored {
                self.block(*node);
            }
        }
        if keeps_names {
            for node in known
                .keys()
                .chain(lost.keys())
                .filter(|node| **node != record.node)
            {
                match known.get(node) {
                    Some(other) if other.leaving => self.block(*node),
                    Some(_) | None => self.name(*node),
                }
            }
            self.names.nodes.remove(&record.node);
        }
        if record.cause != RefoundingCause::Recovered {
            self.removed.retain(|node| *node != record.node);
        }
        self.members.insert(record.node, own);
    }

    /// Checks whether a node may join, or act as a member, with this data directory.
    pub(crate) fn admit(&self, node: NodeId, instance: InstanceId) -> Result<(), Refusal> {
        if self.is_removed(node) {
            let message = format!(
                "node {node} was removed from the cluster; to let the id in again: `rivven-node member add \
                 {node}`, then start it with an empty data directory, and keep the former one"
            );
            return Err(Refusal::new(codes::MEMBER_REMOVED, message));
        }
        if self.is_fenced(instance) {
            let message = format!(
                "the data directory {instance} of node {node} was replaced and must not come back; start the node \
                 after `rivven-node reset --data-dir DIR`, which keeps its records"
            );
            return Err(Refusal::new(codes::INSTANCE_FENCED, message));
        }
        match self.get(node).and_then(|record| record.instance) {
            Some(known) if known != instance => Err(Self::other_instance(node, known, instance)),
            Some(_) | None => Ok(()),
        }
    }

    fn entry(&mut self, node: NodeId) -> Result<&mut MemberRecord, Refusal> {
        if !self.members.contains_key(&node) && self.members.len() >= MAX_MEMBERS {
            let message = format!("the group has {MAX_MEMBERS} members, a fixed limit; remove one first");
            return Err(Refusal::new(codes::TOO_MANY_MEMBERS, message));
        }
        self.names.nodes.remove(&node);
        Ok(self.members.entry(node).or_default())
    }

    fn can_name(&self, node: NodeId) -> bool {
        !self.is_named(node) && !self.is_removed(node) && self.names.nodes.len() < MAX_NAMED
    }

    fn name(&mut self, node: NodeId) {
        if self.can_name(node) {
            self.names.nodes.insert(node);
        }
    }

    fn block(&mut self, node: NodeId) {
        self.names.nodes.remove(&node);
        if !self.removed.contains(&node) {
            self.removed.push_back(node);
            drop_oldest(&mut self.removed);
        }
    }

    fn fence(&mut self, instance: InstanceId) {
        if !self.fenced.contains(&instance) {
            self.fenced.push_back(instance);
            drop_oldest(&mut self.fenced);
        }
    }

    /// Refusal of a node that nobody has named.
    pub fn unnamed(node: NodeId) -> Refusal {
        let message = format!(
            "the cluster admits only named nodes; if node {node} is yours, run `rivven-node member add {node}`"
        );
        Refusal::new(codes::NOT_LET_IN, message)
    }

    /// Refusal of a known node id with another data directory: its log and its vote are lost.
    pub fn other_instance(node: NodeId, known: InstanceId, found: InstanceId) -> Refusal {
        let message = format!(
            "node {node} is a member with the data directory {known}, and comes with {found}: a node that forgot \
             its log and its vote could split the cluster. If the disk is lost: `rivven-node member replace \
             {node}`; if not, start the node with the directory that it had"
        );
        Refusal::new(codes::INSTANCE_DIFFERS, message)
    }
}

fn drop_oldest<T>(remembered: &mut VecDeque<T>) {
    if remembered.len() > MAX_REMEMBERED {
        remembered.pop_front();
    }
}
