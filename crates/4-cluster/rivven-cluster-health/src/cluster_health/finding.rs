//! Parts that all findings share: how they are made from the catalogue and folded, and names of nodes.

use rivven_cluster_runtime::{
    Action, ActionKind, FindingCommand, FindingKind, HealthState, ProblemKind, ServiceFinding,
    catalogue::{Relations, kind_of},
};
use rivven_types::NodeId;

use super::{report::PathReport, survey::Survey, types::HealthFinding};
use crate::node_health::shell_quoted;

/// Machine on which certificates are issued.
pub(super) const CA_MACHINE: &str = "the machine with ca.key";

impl HealthFinding {
    /// Entry of the catalogue; `None` for a check of the doctor, for a finding of a service, and
    /// for a code that this release does not know.
    #[must_use]
    pub fn kind(&self) -> Option<ProblemKind> {
        ProblemKind::from_code(&self.code)
    }

    pub(crate) fn new(code: &str, state: HealthState, nodes: &[NodeId], title: String) -> Self {
        Self {
            code: code.to_owned(),
            state,
            nodes: nodes.to_vec(),
            title,
            ..Self::default()
        }
    }

    /// Finding with the texts of the catalogue. The command concerns the first of `nodes`.
    pub(super) fn of(kind: impl Into<FindingKind>, nodes: &[NodeId]) -> Self {
        let kind: FindingKind = kind.into();
        let finding = Self {
            message: kind.cause.to_owned(),
            remedy: kind.remedy.to_owned(),
            ..Self::new(kind.code, kind.state, nodes, kind.title.to_owned())
        };
        finding.remedy_of(kind, nodes.first().copied().unwrap_or_default())
    }

    /// Finding of a service, with the defaults for its title and its command.
    pub(super) fn of_service(found: &ServiceFinding, nodes: &[NodeId]) -> Self {
        let mut finding = match kind_of(found.code, found.kind.as_slice()) {
            Some(kind) => Self::of(kind, nodes),
            None => Self::new(found.code, found.state, nodes, found.cause().to_owned())
                .command("rivven-node status"),
        };
        if let Some(command) = &found.command {
            finding = finding.command(command);
        }
        if !found.actions.is_empty() {
            finding.actions.clone_from(&found.actions);
        }
        if let Some(remedy) = found.remedy.as_ref().filter(|_| finding.remedy.is_empty()) {
            finding.remedy.clone_from(remedy);
        }
        if let Some(title) = &found.title {
            finding.title.clone_from(title);
        }
        finding.message(&found.message)
    }

    /// Takes the command and the actions that resolve the problem `kind` of `node`.
    pub(super) fn remedy_of(mut self, kind: impl Into<FindingKind>, node: NodeId) -> Self {
        let kind: FindingKind = kind.into();
        let (command, run_on) = match kind.command {
            FindingCommand::Anywhere(command) => (command, None),
            FindingCommand::OnNode(command) => (command, Some(nodes(&[node]))),
            FindingCommand::OnAuthority(command) => (command, Some(CA_MACHINE.to_owned())),
        };
        (self.command, self.run_on) = (command.replace("{node}", &node.to_string()), run_on);
        self.actions_on(node, kind.steps())
    }

    pub(super) fn actions(mut self, actions: impl IntoIterator<Item = Action>) -> Self {
        self.actions = actions.into_iter().collect();
        self
    }

    /// Takes actions that have left their node open. Those that concern the whole cluster stay without one.
    pub(super) fn actions_on(self, node: NodeId, actions: Vec<Action>) -> Self {
        use ActionKind::{ChangeTopic, ElectLeaders, Rebalance, Recover, RestoreBackup, StopOtherCluster};

        self.actions(actions.into_iter().map(|action| match action.kind {
            ChangeTopic | ElectLeaders | Rebalance | Recover | RestoreBackup | StopOtherCluster => action,
            _ => action.on(node),
        }))
    }

    pub(super) fn title(mut self, title: impl Into<String>) -> Self {
        self.title = title.into();
        self
    }

    pub(crate) fn message(mut self, message: impl Into<String>) -> Self {
        self.message = message.into();
        self
    }

    /// Sets a command that runs anywhere, unless [`Self::run_on`] follows.
    pub(crate) fn command(mut self, command: impl Into<String>) -> Self {
        (self.command, self.run_on) = (command.into(), None);
        self
    }

    pub(crate) fn run_on(mut self, machine: String) -> Self {
        self.run_on = Some(machine);
        self
    }

    /// Whether the two findings concern a common node, or both the whole cluster.
    fn shares_a_node(&self, other: &Self) -> bool {
        self.nodes.iter().any(|node| other.nodes.contains(node)) || self.nodes == other.nodes
    }

    /// Adds an effect. A worse one decides the state, so the title names it.
    fn add_effect(&mut self, effect: Self) {
        if effect.state > self.state {
            self.state = effect.state;
            self.title = format!("{}, so {}", self.title, effect.title);
        }
        self.effects.push(effect);
    }
}

impl Survey {
    /// Relations of the findings with this code: by the kinds that the asked node knows, or as another node has sent them.
    pub(super) fn relations(&self, code: &str) -> Option<Relations> {
        let mut sent = self.reports().flat_map(|(_, report)| &report.relations);
        let known = kind_of(code, &self.service_kinds).map(Relations::of);
        known.or_else(|| sent.find(|relations| relations.code == code).cloned())
    }

    /// Whether `effect` ends when `cause` is resolved.
    pub(super) fn explains(&self, cause: &HealthFinding, effect: &HealthFinding) -> bool {
        let relations = || self.relations(&cause.code).zip(self.relations(&effect.code));
        cause.shares_a_node(effect) && relations().is_some_and(|(cause, effect)| cause.explains(&effect))
    }

    /// [`HealthFinding::of`] with the address and the paths of the first of `nodes`.
    pub(super) fn finding(&self, kind: impl Into<FindingKind>, nodes: &[NodeId]) -> HealthFinding {
        let kind: FindingKind = kind.into();
        let finding = HealthFinding::of(kind, nodes);
        match nodes.first() {
            Some(node) => self.with_remedy(finding, kind, *node),
            None => finding,
        }
    }

    /// [`HealthFinding::remedy_of`] with the address and the paths of `node`.
    pub(super) fn with_remedy(
        &self,
        finding: HealthFinding,
        kind: impl Into<FindingKind>,
        node: NodeId,
    ) -> HealthFinding {
        let kind: FindingKind = kind.into();
        let mut finding = finding.remedy_of(kind, node);
        if matches!(kind.command, FindingCommand::OnNode(_)) {
            finding.run_on = Some(self.machine(node));
        }
        let report = self.report(node);
        let path =
            |of: fn(&PathReport) -> &Option<String>| report.and_then(|report| of(&report.paths).as_ref());
        for (name, path, unknown) in [
            ("{data_dir}", report.map(|report| &report.data_dir), "DIR"),
            ("{audit_dir}", path(|paths| &paths.audit_dir), "DIR"),
            ("{backup_dir}", path(|paths| &paths.backup_dir), "DIR"),
            ("{ca_key}", path(|paths| &paths.ca_key), "FILE"),
        ] {
            // A command has one kind of placeholder. A further pass could find another in the path itself.
            if finding.command.contains(name) {
                let path = shell_quoted(path.map_or(unknown, String::as_str));
                finding.command = finding.command.replace(name, &path);
                break;
            }
        }
        finding
    }

    /// Node with its address, to find its machine.
    pub(super) fn machine(&self, node: NodeId) -> String {
        let registered = self.answers.get(&node).and_then(|answer| answer.address.as_ref());
        match registered.or_else(|| self.report(node)?.address.as_ref()) {
            Some(address) => format!("node {node} ({address})"),
            None => format!("node {node}"),
        }
    }
}

/// Command of an action, for a message. Empty if the action has none.
pub(super) fn command_of(action: &Action) -> String {
    action.command().unwrap_or_default()
}

/// Moves each finding that another one explains to the effects of its first cause, so that one fault gives one finding.
pub(super) fn fold(survey: &Survey, findings: Vec<HealthFinding>) -> Vec<HealthFinding> {
    let cause_of = |at: &usize| {
        let effect = findings.get(*at)?;
        findings.iter().position(|cause| survey.explains(cause, effect))
    };
    // The kinds of services may form a cycle. A finding whose chain of causes does not end stays on its own.
    let root_of = |at: usize| {
        let mut chain = std::iter::successors(Some(at), cause_of).take(findings.len());
        chain.find(|cause| cause_of(cause).is_none()).or(Some(at))
    };
    let roots: Vec<Option<usize>> = (0..findings.len()).map(root_of).collect();
    let mut folded = Vec::new();
    for (at, finding) in findings.iter().enumerate() {
        if roots.get(at) != Some(&Some(at)) {
            continue;
        }
        let mut root = finding.clone();
        for (other, (effect, its_root)) in findings.iter().zip(&roots).enumerate() {
            if other != at && *its_root == Some(at) {
                root.add_effect(effect.clone());
            }
        }
        folded.push(root);
    }
    folded
}

/// Node as the subject of a title, or several.
pub(crate) fn nodes(nodes: &[NodeId]) -> String {
    let names: Vec<String> = nodes.iter().map(ToString::to_string).collect();
    match names.as_slice() {
        [node] => format!("node {node}"),
        _ => format!("nodes {}", names.join(", ")),
    }
}

/// Number with a noun, such as `2 partitions`.
pub(super) fn counted(count: u64, noun: &str) -> String {
    match count {
        1 => format!("1 {noun}"),
        _ => format!("{count} {noun}s"),
    }
}

/// Time in days, hours or minutes.
pub(crate) fn remaining(seconds: u64) -> String {
    let (count, unit) = match seconds {
        0..3_600 => (seconds / 60, "minute"),
        3_600..172_800 => (seconds / 3_600, "hour"),
        _ => (seconds / 86_400, "day"),
    };
    counted(count, unit)
}
