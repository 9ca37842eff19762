//! Decision on the next step of a node without a founding, from its configuration and the answers of other nodes.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use rivven_cluster_config::settings::Rule;
use rivven_transport::LocalIdentity;
use rivven_types::{InstanceId, NodeId, PeerAddr};

use super::{
    Founder, Founding, Instances, Report, View,
    accept::{differ, names, rules_differ},
    discovery::Discovery,
    permit::PermitState,
};
use crate::{Problem, ProblemKind};

/// Time that a node which may found alone waits for a cluster at addresses that do not answer. Founding takes a moment,
/// but a second cluster, founded because the existing one was briefly unreachable, is hard to repair.
pub(super) const ALONE_AFTER: Duration = Duration::from_secs(5);

/// Decides on the next step, from the state of one round.
#[derive(Debug)]
pub(crate) struct Planner<'a> {
    pub(crate) local: &'a LocalIdentity,
    pub(crate) rule: Rule,
    pub(crate) permit: PermitState,
    pub(crate) discovery: &'a Discovery,
    /// Nodes that answered in this round.
    pub(crate) replies: &'a BTreeMap<NodeId, PeerReply>,
    /// Time since this node started the discovery.
    pub(crate) waited: Duration,
    /// Whether the certificate is so old that the node may have run before, with a disk that is lost.
    pub(crate) may_have_run: bool,
}

/// Answer of a node: its view, report and permit.
#[derive(Clone, Debug)]
pub(crate) struct PeerReply {
    pub(crate) instance: InstanceId,
    pub(crate) view: View,
    /// `None` until the node has begun its discovery.
    pub(crate) report: Option<Report>,
    pub(crate) permit: PermitState,
}

/// Next step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Ask these nodes, one after the other, to be admitted to the cluster of their founding.
    Join(Vec<(NodeId, Founding)>),
    /// Propose a founding of these nodes and this one.
    Found(BTreeMap<NodeId, Founder>),
    /// Try again later.
    Wait(Wait),
}

/// Reason to wait.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Wait {
    /// Condition that resolves by itself, as a message.
    For(String),
    /// Problem that an operator must fix.
    NeedsOperator(Problem),
}

impl Planner<'_> {
    pub(crate) fn next(&self) -> Step {
        let foundings = self.replies.iter().filter_map(|(node, reply)| match &reply.view {
            View::Accepted(founding) => Some((*node, founding)),
            View::Looking | View::Resolved(_) => None,
        });
        let (naming, others): (Vec<_>, Vec<_>) =
            foundings.partition(|(_, founding)| founding.names(self.local));
        if !others.is_empty() {
            let contacts = others
                .into_iter()
                .map(|(node, founding)| (node, founding.clone()));
            return Step::Join(contacts.collect());
        }
        if let Some((node, founding)) = naming.first() {
            let all = names(founding.founders.keys());
            return waits(format!(
                "node {node} has accepted a founding of nodes {all}; waiting for the proposal to this node"
            ));
        }
        // A node that has belonged to a cluster misses its data, and not the other founders.
        let is_ordered = |reply: &PeerReply| reply.permit == PermitState::Ordered;
        if self.permit == PermitState::Used && !self.replies.values().any(is_ordered) {
            return Step::Wait(self.founds_none(self.local.node, self.permit));
        }
        match self
            .founders()
            .and_then(|founders| self.agreed(&founders).map(|()| founders))
            .and_then(|founders| self.permitted(&founders).map(|()| founders))
        {
            Ok(founders) => self.propose(&founders),
            Err(wait) => Step::Wait(wait),
        }
    }

    /// Founders, including this node, once each has answered.
    pub(crate) fn founders(&self) -> Result<Instances, Wait> {
        match self.rule {
            Rule::Peers | Rule::Never => self.founders_by_peers(),
            Rule::Count(count) => self.founders_by_count(count),
        }
    }

    /// Founders by `raft.founders`: the ids 1 to `count`, whatever addresses they were found at.
    fn founders_by_count(&self, count: u64) -> Result<Instances, Wait> {
        let rule_of = |reply: &PeerReply| reply.report.as_ref().map(|report| report.rule);
        for (node, reply) in self.replies {
            if let Some(theirs @ Rule::Count(_)) = rule_of(reply).filter(|theirs| *theirs != self.rule) {
                return Err(Wait::NeedsOperator(rules_differ(
                    (self.local.node, self.rule),
                    (*node, theirs),
                )));
            }
        }
        if self.local.node > count {
            return Err(Wait::For(format!(
                "this node joins the cluster once {} (`raft.founders: {count}`); {}",
                match count {
                    1 => "node 1 has founded it".into(),
                    _ => format!("nodes 1 to {count} have founded it"),
                },
                self.contacted_addresses()
            )));
        }
        let mut founders = self.me();
        let mut missing = Vec::new();
        for node in (1..=count).filter(|node| *node != self.local.node) {
            match self.replies.get(&node) {
                Some(reply) => drop(founders.insert(node, reply.instance)),
                None => missing.push(node),
            }
        }
        if missing.is_empty() {
            return Ok(founders);
        }
        Err(Wait::For(format!(
            "nodes 1 to {count} found the cluster together (`raft.founders: {count}`); waiting for {}; {}",
            names(&missing),
            self.contacted_addresses()
        )))
    }

    /// Founders by `raft.peers`: one node at each address, and this one.
    fn founders_by_peers(&self) -> Result<Instances, Wait> {
        let missing = self.missing();
        if let Some((name, nodes)) = self.shared_name() {
            return Err(Wait::NeedsOperator(Problem::new(
                ProblemKind::FoundersUnset,
                format!(
                    "{name} in `raft.peers` resolves to several nodes ({}), so the founders are unknown: set \
                     `raft.founders` on every node, to 3 if nodes 1, 2 and 3 do",
                    names(&nodes)
                ),
            )));
        }
        if !missing.is_empty() {
            let missing: Vec<String> = missing.iter().map(ToString::to_string).collect();
            return Err(Wait::For(format!("waiting for {}", missing.join(", "))));
        }
        let mut founders = self.discovery.nodes();
        if founders
            .get(&self.local.node)
            .is_some_and(|instance| *instance != self.local.instance)
        {
            return Err(Wait::NeedsOperator(
                Problem::new(
                    ProblemKind::DuplicateNodeId,
                    format!(
                        "another data directory under node id {} answers at an address in `raft.peers`",
                        self.local.node
                    ),
                )
                .with_remedy("give each node an id and a certificate of its own"),
            ));
        }
        founders.extend(self.me());
        for (node, instance) in &mut founders {
            // The latest answer counts: the node may have restarted with an empty disk since it was found.
            if let Some(reply) = self.replies.get(node) {
                *instance = reply.instance;
            }
        }
        if founders.len() == 1 && self.discovery.has_names() {
            let remedy = match self.local.node {
                1 => "set `raft.founders: 1` if it founds the cluster alone, to 3 if nodes 1, 2 and 3 do",
                _ => "name another node, or leave `raft.peers` empty if this node founds the cluster alone",
            };
            return Err(Wait::NeedsOperator(Problem::new(
                ProblemKind::FoundersUnset,
                format!(
                    "every name in `raft.peers` resolves to this node itself, so the founders are unknown: {remedy}"
                ),
            )));
        }
        Ok(founders)
    }

    fn me(&self) -> Instances {
        Instances::from([(self.local.node, self.local.instance)])
    }

    /// Addresses at which no node answers. Excludes the address of this node itself, which is recognised by the reports
    /// of others: hosts cannot always reach themselves by their public name.
    fn missing(&self) -> Vec<PeerAddr> {
        let mut missing = self.discovery.missing();
        let own = BTreeSet::from([self.local.node]);
        missing.retain(|name| self.found_by_others_at(name) != own);
        missing
    }

    /// Nodes that others found at `name`.
    fn found_by_others_at(&self, name: &PeerAddr) -> BTreeSet<NodeId> {
        let reports = self.replies.values().filter_map(|reply| reply.report.as_ref());
        let nodes = reports.filter_map(|report| report.nodes_at.get(name));
        nodes.flatten().copied().collect()
    }

    /// Host name that resolves to several nodes, according to this node or another one.
    fn shared_name(&self) -> Option<(PeerAddr, BTreeSet<NodeId>)> {
        let names = self.discovery.nodes_at().into_iter();
        let names = names.filter(|(name, _)| name.as_socket_addr().is_none());
        let mut all = names.map(|(name, mut nodes)| {
            nodes.append(&mut self.found_by_others_at(&name));
            (name, nodes)
        });
        all.find(|(_, nodes)| nodes.len() > 1)
    }

    /// Checks that every founder would propose the same founding.
    fn agreed(&self, founders: &Instances) -> Result<(), Wait> {
        for (node, reply) in self.replies {
            // A node whose founders exclude node 1 could found a second cluster next to one with `raft.founders`.
            if let (Rule::Count(_), View::Resolved(theirs)) = (self.rule, &reply.view)
                && !theirs.contains_key(&1)
            {
                return Err(Wait::NeedsOperator(differ(
                    self.local.node,
                    founders,
                    *node,
                    theirs,
                )));
            }
        }
        for node in founders.keys().filter(|node| **node != self.local.node) {
            let Some(reply) = self.replies.get(node) else {
                return Err(Wait::For(format!("waiting for an answer of node {node}")));
            };
            let report = reply.report.as_ref();
            match (report.map(|report| report.rule), &reply.view) {
                _ if report.is_some_and(|report| report.joins) => {
                    let text = format!(
                        "node {node} has found a cluster and asks to join it; this node will do the same"
                    );
                    return Err(Wait::For(text));
                }
                (Some(Rule::Never), _) => {
                    return Err(Wait::NeedsOperator(rules_differ(
                        (self.local.node, self.rule),
                        (*node, Rule::Never),
                    )));
                }
                (Some(rule @ Rule::Count(_)), _) if rule == self.rule => {}
                (Some(theirs @ Rule::Count(count)), _) if !founders.keys().copied().eq(1..=count) => {
                    return Err(Wait::NeedsOperator(rules_differ(
                        (self.local.node, self.rule),
                        (*node, theirs),
                    )));
                }
                (_, View::Resolved(theirs)) if theirs == founders => {}
                (_, View::Resolved(theirs)) => {
                    return Err(Wait::NeedsOperator(differ(
                        self.local.node,
                        founders,
                        *node,
                        theirs,
                    )));
                }
                (_, View::Looking | View::Accepted(_)) => {
                    return Err(Wait::For(format!("node {node} has not found every founder yet")));
                }
            }
        }
        Ok(())
    }

    /// Checks that an operator wants a new cluster.
    fn permitted(&self, founders: &Instances) -> Result<(), Wait> {
        let others = self.replies.iter().map(|(node, reply)| (*node, reply.permit));
        let mut permits: BTreeMap<NodeId, PermitState> = others.collect();
        permits.insert(self.local.node, self.permit);
        permits.retain(|node, _| founders.contains_key(node));
        if permits.values().any(|permit| *permit == PermitState::Ordered) {
            return Ok(());
        }
        let used = permits.iter().find(|(_, permit)| **permit == PermitState::Used);
        let of_proposer = permits.first_key_value();
        let obstacle = used.or(of_proposer.filter(|(_, permit)| **permit != PermitState::Usable));
        obstacle.map_or(Ok(()), |(node, permit)| Err(self.founds_none(*node, *permit)))
    }

    fn founds_none(&self, node: NodeId, permit: PermitState) -> Wait {
        if !self.discovery.all_tried() {
            return Wait::For("looking for an existing cluster".into());
        }
        Wait::NeedsOperator(Problem::new(
            ProblemKind::FoundingOff,
            format!(
                "this node belongs to no cluster, and founds none, because node {node} {}. If the cluster exists, start \
                 this node with its own data directory, or name a running member in `raft.peers`. If every member has \
                 lost its data, restore a backup. To begin a new, empty cluster, run `rivven-node found --data-dir DIR` \
                 once",
                permit.describe()
            ),
        ))
    }

    fn propose(&self, founders: &Instances) -> Step {
        if let Some(lowest) = founders
            .keys()
            .next()
            .filter(|lowest| **lowest != self.local.node)
        {
            return waits(format!(
                "the founders have found each other; waiting for node {lowest} to propose the founding"
            ));
        }
        if !self.discovery.all_tried() {
            return waits("looking for an existing cluster".into());
        }
        // The members of an earlier cluster call this node, even if it knows none of their addresses.
        let may_have_cluster = self.may_have_run || !self.discovery.missing().is_empty();
        if founders.len() == 1 && may_have_cluster && self.waited < ALONE_AFTER {
            return waits(format!(
                "this node founds the cluster alone in a moment; {}",
                self.contacted_addresses()
            ));
        }
        let mut others = BTreeMap::new();
        for (node, instance) in founders.iter().filter(|(node, _)| **node != self.local.node) {
            let Some(addr) = self.address_of(*node) else {
                return waits(format!("node {node} does not know its address yet"));
            };
            others.insert(
                *node,
                Founder {
                    instance: *instance,
                    addr,
                },
            );
        }
        Step::Found(others)
    }

    /// Address of `node` for the founding: with `raft.founders` the one that it reports, since a configured name may
    /// resolve to several nodes.
    fn address_of(&self, node: NodeId) -> Option<PeerAddr> {
        let own = || self.replies.get(&node)?.report.as_ref()?.addr.clone();
        let found = || self.discovery.address_of(node);
        match self.rule {
            Rule::Count(_) => own().or_else(found),
            Rule::Peers | Rule::Never => found().or_else(own),
        }
    }

    /// Description of the configured addresses and the nodes that answered there, for messages.
    fn contacted_addresses(&self) -> String {
        let addrs: Vec<String> = self
            .discovery
            .nodes_at()
            .keys()
            .map(ToString::to_string)
            .collect();
        if addrs.is_empty() {
            return "`raft.peers` is empty, so others must name this node".into();
        }
        let answered = match names(self.replies.keys()) {
            none if none.is_empty() => "no node".into(),
            nodes => format!("nodes {nodes}"),
        };
        format!("{answered} answered at {}", addrs.join(", "))
    }
}

fn waits(text: String) -> Step {
    Step::Wait(Wait::For(text))
}
