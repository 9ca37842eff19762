//! [`Action`]: one step of a remedy, in machine-readable form.

use std::collections::BTreeMap;

use rivven_types::{NodeId, internal::ShellCommand};
use serde::{Deserialize, Serialize};

/// One step of a remedy, for programs that operate a cluster. The message of the finding or error describes the same
/// step for a person.
///
/// A finding or an error lists its actions in the order in which to try them. Take the first action that is possible,
/// and then check the status again. Wait a few seconds before each step, because many problems end by themselves.
///
/// ```
/// use rivven_cluster::advice::{Action, ActionKind};
///
/// let action = Action::new(ActionKind::ChangeTopic).of_topic("logs").setting("retention-size", "2GiB");
/// let command = "rivven-node topic change logs --set retention-size=2GiB";
/// assert_eq!(action.command().as_deref(), Some(command));
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Action {
    /// Step to take.
    pub kind: ActionKind,
    /// Node that the action applies to. `None` if the action applies to the whole cluster. Also `None` in the error
    /// that a node returns when it fails to start.
    pub node: Option<NodeId>,
    /// Topic that the action applies to.
    pub topic: Option<String>,
    /// File or directory on the machine of the node.
    pub path: Option<String>,
    /// Settings to give the topic.
    pub settings: BTreeMap<String, String>,
    /// Number of replicas to give the topic.
    pub replication_factor: Option<u16>,
    /// Whether the action may lose acknowledged data. Take such an action only if the missing files are permanently
    /// lost, and none of the other suggested actions helps.
    pub is_last_resort: bool,
}

/// Kind of an [`Action`]. Later releases add kinds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum ActionKind {
    /// Start the node, unless it is already running.
    Start,
    /// Stop the node, and start it again.
    Restart,
    /// Do not stop the node. It holds the last copy of some data only in open files, so stopping it would lose that
    /// data.
    KeepRunning,
    /// Stop the second process that uses the id of the node.
    StopDuplicate,
    /// Two clusters are running, so stop all nodes of the unwanted cluster. Then start each of these nodes in one of
    /// two ways: with its earlier data directory from the cluster that you keep, or with an empty data directory.
    StopOtherCluster,
    /// Restart the node with the newest copy of its own data directory.
    UseOwnDataDir,
    /// Stop the node, run `rivven-node reset --data-dir DIR`, and start the node again. The command moves the node's
    /// identity, Raft log and replicated states to a side directory.
    ResetDataDir,
    /// Restart the node with the record store that belongs to this node.
    UseOwnStore,
    /// Move the node's store of records elsewhere and keep it. Then restart the node with an empty store.
    EmptyStore,
    /// Stop the node. Run `rivven-node store salvage` on each replica that `rivven-node store check` cannot open. Then
    /// start the node again.
    SalvageStore,
    /// Append the records that are stored at `path` to their topic again, and then remove `path`. If the action names
    /// no topic, create a topic for the records.
    ReplayRecords,
    /// Allow a node with this id to join the cluster again.
    AddMember,
    /// Make the cluster accept the node's new data directory as the replacement for its former directory. If
    /// `is_last_resort` is set, force the replacement even if partitions depend on the former directory.
    ReplaceMember,
    /// Remove the node from the cluster, even if partitions depend on it.
    RemoveMember,
    /// Elect leaders for the partitions of the topic, or of all topics if the action names none. If the action is a
    /// last resort, even replicas that lack data may be elected.
    ElectLeaders,
    /// Change the settings or the replication factor of the topic.
    ChangeTopic,
    /// Save a backup from the node. If there is no quorum, save a stale backup.
    SaveBackup,
    /// Restore the newest backup.
    RestoreBackup,
    /// Recover the cluster from the disk of the node. If the action names no node, use the node with the longest log.
    Recover,
    /// Correct the clock of the node's machine.
    SetClock,
    /// Enlarge the volume of the node, or remove files of other programs from it.
    FreeSpace,
    /// Give the node more memory.
    AddMemory,
    /// Raise the limit of open files of the node's process.
    RaiseFileLimit,
    /// Start a rebalance, which moves replicas to nodes with more room.
    Rebalance,
    /// A kind of action that a later release has added. Follow the message of the finding or error instead.
    #[default]
    #[serde(other)]
    Other,
}

impl Action {
    /// Action without arguments.
    #[must_use]
    pub fn new(kind: ActionKind) -> Self {
        Self {
            kind,
            ..Self::default()
        }
    }

    /// Sets [`Self::node`].
    #[must_use]
    pub const fn on(mut self, node: NodeId) -> Self {
        self.node = Some(node);
        self
    }

    /// Sets [`Self::topic`].
    #[must_use]
    pub fn of_topic(mut self, topic: impl Into<String>) -> Self {
        self.topic = Some(topic.into());
        self
    }

    /// Sets [`Self::path`].
    #[must_use]
    pub fn at(mut self, path: impl Into<String>) -> Self {
        self.path = Some(path.into());
        self
    }

    /// Adds one of the [`Self::settings`].
    #[must_use]
    pub fn setting(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        self.settings.insert(name.into(), value.into());
        self
    }

    /// Sets [`Self::is_last_resort`].
    #[must_use]
    pub const fn as_last_resort(mut self) -> Self {
        self.is_last_resort = true;
        self
    }

    /// Shell command for this action, or `None` if no single command performs it.
    ///
    /// The command may contain the placeholders `DIR`, `FILE`, `ID`, `NAME` and `WHY`, which you must fill in. The
    /// command for `Recover` only shows the recovery plan, and does not carry it out.
    #[must_use]
    pub fn command(&self) -> Option<String> {
        use ActionKind as Kind;

        let node = self.node.map_or_else(|| "ID".to_owned(), |node| node.to_string());
        let path = self.path.as_deref().unwrap_or("DIR");
        let topic = self.topic.as_deref();
        let program = ShellCommand::new("rivven-node");
        let command = match self.kind {
            Kind::ResetDataDir => program.words("reset").option("--data-dir", path),
            Kind::ReplayRecords if topic.is_some() => program.words("store replay").operand(path),
            Kind::ReplayRecords => program.words("store replay").operand(path).words("--topic NAME"),
            Kind::AddMember => program.words("member add").operand(node),
            Kind::ReplaceMember if self.is_last_resort => {
                program.words("member replace").operand(node).words("--force WHY")
            }
            Kind::ReplaceMember => program.words("member replace").operand(node),
            Kind::RemoveMember => program.words("member remove").operand(node).words("--force WHY"),
            Kind::ElectLeaders => self.election(program.words("topic elect")),
            Kind::ChangeTopic => self.change(program.words("topic change").operand(topic?)),
            Kind::Rebalance => program.words("rebalance start"),
            Kind::SaveBackup => program.words("backup save FILE --only keys"),
            Kind::Recover => program.words("recover --plan").option("--data-dir", path),
            Kind::Start
            | Kind::Restart
            | Kind::KeepRunning
            | Kind::StopDuplicate
            | Kind::StopOtherCluster
            | Kind::UseOwnDataDir
            | Kind::UseOwnStore
            | Kind::EmptyStore
            | Kind::SalvageStore
            | Kind::RestoreBackup
            | Kind::SetClock
            | Kind::FreeSpace
            | Kind::AddMemory
            | Kind::RaiseFileLimit
            | Kind::Other => return None,
        };
        Some(command.to_string())
    }

    /// Total bytes of the action's strings.
    pub(crate) fn text_bytes(&self) -> usize {
        let settings = self.settings.iter().flat_map(|(name, value)| [name, value]);
        let texts = self.topic.iter().chain(&self.path).chain(settings);
        texts.map(|text| text.len() + 1).sum()
    }

    fn election(&self, command: ShellCommand) -> ShellCommand {
        let mut command = match &self.topic {
            Some(topic) => command.operand(topic),
            None => command.words("--all"),
        };
        if self.is_last_resort {
            command = command.words("--accept-loss");
        }
        command.words("--reason WHY")
    }

    fn change(&self, mut command: ShellCommand) -> ShellCommand {
        if let Some(count) = self.replication_factor {
            command = command.option("--replication-factor", count);
        }
        for (name, value) in &self.settings {
            command = command.option("--set", format_args!("{name}={value}"));
        }
        command
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kind_of_a_later_release_is_read_as_other() {
        let action: Action = serde_json::from_str(r#"{"kind":"repaint","node":2,"colour":"red"}"#).unwrap();
        assert_eq!(action, Action::new(ActionKind::Other).on(2));
    }

    #[test]
    fn a_topic_is_never_taken_for_a_flag() {
        let elect = Action::new(ActionKind::ElectLeaders)
            .of_topic("--all")
            .as_last_resort();
        let command = "rivven-node topic elect --accept-loss --reason WHY -- --all";
        assert_eq!(elect.command().unwrap(), command);
        let change = Action::new(ActionKind::ChangeTopic)
            .of_topic("--all")
            .setting("a", "b c");
        assert_eq!(
            change.command().unwrap(),
            "rivven-node topic change --set 'a=b c' -- --all"
        );
    }

    #[test]
    fn arguments_stay_single_words_of_a_shell() {
        let action = Action::new(ActionKind::ResetDataDir).at("/my data/it's; rm");
        let command = r"rivven-node reset --data-dir '/my data/it'\''s; rm'";
        assert_eq!(action.command().unwrap(), command);
    }
}
