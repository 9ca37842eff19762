//! Topic changes and partition moves by an operator.

use std::collections::BTreeMap;

use rivven_cluster_client::WriteError;
use rivven_partition::{
    Key, PartitionCommand, PartitionError, PartitionState, Plan, PlanOptions, Rebalance, RebalanceCommand,
    Scope, Settings, UncleanElection, grow, with_room,
};
use rivven_transport_rpc::internal::unix_ms;
use rivven_types::NodeId;

use crate::PartitionManager;

/// Feature level of the settings that only [`PartitionCommand::ConfigureQuotas`] can change.
const QUOTA_LEVEL: u32 = 4;

/// Changes to a topic. Fields left at their defaults change nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TopicChange {
    /// New total number of partitions; must exceed the current one. Most record keys then map to other partitions.
    pub partitions: Option<u32>,
    /// New replication factor; the controller adds or removes replicas.
    pub replication_factor: Option<u16>,
    /// Settings by key; `None` removes a setting.
    pub settings: BTreeMap<String, Option<String>>,
}

/// Operator's action on a running rebalance.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RebalanceAction {
    /// Start no further moves; running ones complete.
    Pause,
    /// Continue starting moves.
    Resume,
    /// Return every partition to its previous replicas.
    Cancel,
}

impl PartitionManager {
    /// Changes a topic. Returns the generation of the assignments with the changes. If one of several changes fails,
    /// the earlier ones have been made.
    ///
    /// Cancel safety: a change whose future is dropped may still take effect.
    ///
    /// # Errors
    /// [`WriteError`]: the topic does not exist or does not permit the change, or no quorum answered.
    pub async fn change_topic(&self, name: &str, change: TopicChange) -> Result<u64, WriteError> {
        let raft = self.running()?;
        let state = self.newest(&raft).await?;
        let topic = state.map().topic(name).map(|topic| topic.id);
        let topic = topic.ok_or(WriteError::Partition(PartitionError::UnknownTopic))?;
        check_settings(Scope::Topic, &change.settings)?;
        let mut commands = Vec::new();
        if let Some(partitions) = change.partitions {
            let context = self.context()?;
            let peers = self.peers()?;
            let usage = self.source()?.room().await;
            let growth = |state: &PartitionState| {
                let factor = state
                    .map()
                    .topic(name)
                    .map_or(0, |topic| topic.replication_factor);
                grow(
                    state,
                    &with_room(state, &peers.liveness(state), &usage, factor),
                    name,
                    partitions,
                    context.config.virtual_nodes,
                )
            };
            commands.push(self.place(&raft, &growth).await?);
        }
        if let Some(replication_factor) = change.replication_factor {
            commands.push(PartitionCommand::SetReplicationFactor {
                topic,
                replication_factor,
            });
        }
        if !change.settings.is_empty() {
            commands.push(PartitionCommand::Configure {
                topic: Some(topic),
                changes: change.settings,
            });
        }
        let mut generation = state.generation();
        for command in commands {
            generation = self.propose(command).await?.generation();
        }
        Ok(generation)
    }

    /// Sets and removes cluster-wide settings, which topics may override.
    ///
    /// # Errors
    /// [`WriteError`]: a setting does not exist or has an invalid value, or no quorum answered.
    pub async fn configure(&self, settings: BTreeMap<String, Option<String>>) -> Result<u64, WriteError> {
        check_settings(Scope::Cluster, &settings)?;
        let mut quotas = Key::up_to(QUOTA_LEVEL).filter(|key| key.level == QUOTA_LEVEL);
        let has_quota = quotas.any(|key| settings.contains_key(key.name));
        let command = if has_quota {
            PartitionCommand::ConfigureQuotas { changes: settings }
        } else {
            PartitionCommand::Configure {
                topic: None,
                changes: settings,
            }
        };
        Ok(self.propose(command).await?.generation())
    }

    /// Sets the weight of a node in percent of a normal node; `None` restores the weight that the node registered with.
    ///
    /// A node of weight 0 is drained over time, and can then be removed. Other weights take effect with the next
    /// rebalance.
    ///
    /// # Errors
    /// [`WriteError`]: the node does not exist, the weight is too large, or no quorum answered.
    pub async fn set_weight(&self, node: NodeId, weight: Option<u16>) -> Result<u64, WriteError> {
        let command = PartitionCommand::SetNodeWeight { node, weight };
        Ok(self.propose(command).await?.generation())
    }

    /// Plans an even distribution of each topic, of bytes and traffic, and of leaders. Changes nothing.
    ///
    /// Asks the nodes for their sizes; one that does not answer within 3 s keeps its replicas and gets no others. The
    /// computation takes about a tenth of a second for a million partitions, on a blocking thread.
    ///
    /// # Errors
    /// [`WriteError`]: no node can take replicas, or no quorum answered.
    pub async fn plan(&self, options: &PlanOptions) -> Result<Plan, WriteError> {
        self.plan_by(super::sizes::rebalance(options.clone())).await
    }

    /// Starts a rebalance with `plan`; the controller carries it out. Returns the id of the rebalance, or `None` if the
    /// plan is empty.
    ///
    /// Cancel safety: if the future is dropped before all moves are committed, the controller cancels the rebalance
    /// after a minute.
    ///
    /// # Errors
    /// [`WriteError`]: the assignments have changed since the plan was made, another rebalance is running, or no quorum
    /// answered.
    pub async fn start_rebalance(&self, plan: &Plan) -> Result<Option<u64>, WriteError> {
        let mut batches = plan.batches().into_iter().peekable();
        let Some(moves) = batches.next() else {
            return Ok(None);
        };
        let begin = RebalanceCommand::Begin {
            against: plan.against(),
            at_ms: unix_ms(),
            moves,
            more: batches.peek().is_some(),
        };
        let begun = self.propose(PartitionCommand::Rebalance(begin)).await?;
        let id = begun.generation();
        while let Some(moves) = batches.next() {
            let more = batches.peek().is_some();
            let fill = RebalanceCommand::Fill { id, moves, more };
            self.propose(PartitionCommand::Rebalance(fill)).await?;
        }
        Ok(Some(id))
    }

    /// Running rebalance, as known to this node.
    #[must_use]
    pub fn rebalance(&self) -> Option<Rebalance> {
        self.read(|map| map.rebalance().cloned())
    }

    /// Pauses, resumes or cancels a rebalance.
    ///
    /// # Errors
    /// [`WriteError`]: the rebalance does not exist, or no quorum answered.
    pub async fn control_rebalance(&self, id: u64, action: RebalanceAction) -> Result<u64, WriteError> {
        let command = match action {
            RebalanceAction::Pause => RebalanceCommand::Pause { id },
            RebalanceAction::Resume => RebalanceCommand::Resume { id },
            RebalanceAction::Cancel => RebalanceCommand::Cancel { id },
        };
        let command = PartitionCommand::Rebalance(command);
        Ok(self.propose(command).await?.generation())
    }

    /// Elects a leader that is not in sync. Data that it lacks is lost.
    ///
    /// For a partition whose in-sync replicas are permanently lost. The election and its reason are recorded
    /// ([`PartitionMap::unclean_elections`](rivven_partition::PartitionMap::unclean_elections)).
    ///
    /// # Errors
    /// [`WriteError`]: the partition or replica does not exist, or no quorum answered.
    pub async fn elect_unclean(
        &self,
        topic: &str,
        partition: u32,
        node: NodeId,
        reason: &str,
    ) -> Result<u64, WriteError> {
        let raft = self.running()?;
        let state = self.newest(&raft).await?;
        let map = state.map();
        let known = map.topic(topic).ok_or(PartitionError::UnknownTopic);
        let known = known.map_err(WriteError::Partition)?;
        let found = known
            .partition(partition)
            .ok_or(PartitionError::UnknownPartition {
                topic: known.id,
                partition,
            });
        let leader = map.node(node).ok_or(PartitionError::UnknownNode { node });
        let election = UncleanElection {
            topic: known.id,
            partition,
            partition_epoch: found.map_err(WriteError::Partition)?.partition_epoch(),
            leader: leader.map_err(WriteError::Partition)?.registration.start(),
            at_ms: unix_ms(),
            reason: reason.to_owned(),
        };
        let elected = self.propose(PartitionCommand::ElectUnclean(election)).await?;
        Ok(elected.generation())
    }
}

/// Rejects unknown settings and invalid values before they are proposed. In the log, the refusal would contain an error
/// text, and releases with different wording would detect diverging replicas.
fn check_settings(scope: Scope, changes: &BTreeMap<String, Option<String>>) -> Result<(), WriteError> {
    let checked = Settings::default().with(scope, changes);
    checked
        .map(drop)
        .map_err(|error| WriteError::Partition(error.into()))
}
