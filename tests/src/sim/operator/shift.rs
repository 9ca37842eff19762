//! Work of an operator after a mistake: follows `status` and the errors of the nodes to the letter, and checks the result.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use rivven_cluster::{Cluster, HealthFinding, HealthState, NodeId};
use tokio::time::{Instant, sleep};

use super::{
    advice::{self, Step},
    ledger::Look,
    load::TOPIC,
    site::Site,
};

/// Interval at which the operator asks for the status.
const INTERVAL: Duration = Duration::from_secs(1);

/// Time for which a step must be advised before the operator takes it, and the same for a last resort.
const READING_TIME: Duration = Duration::from_secs(1);
const LAST_RESORT_TIME: Duration = Duration::from_secs(6);

/// Time without a step after which the operator takes earlier ones again.
const PATIENCE: Duration = Duration::from_secs(20);

/// Time in which the advice must lead to a healthy cluster.
const TIME_LIMIT: Duration = Duration::from_secs(120);

/// Text of a finding or an error, and the nodes that it is about.
type Advice = (String, Vec<NodeId>);

/// An error is the violation of a rule.
pub(super) type Checked = Result<(), String>;

impl Site {
    /// Follows all advice, and checks that the cluster serves again, with all data and as safely as before.
    pub(super) async fn mend(&mut self) -> Checked {
        self.follow_advice().await?;
        // Reads find damage that nothing has met yet.
        let mut look = self.look().await;
        for _ in 0..3 {
            if look.is_healthy && !look.lacks_keys && !look.lacks_records {
                break;
            }
            self.follow_advice().await?;
            look = self.look().await;
        }
        all_kept(&self.load.ledger().conclude(&look))?;
        self.load.served().await?;
        self.check_safety().await
    }

    /// Checks the rules that hold while a mistake is in place.
    pub(super) async fn check(&mut self) -> Checked {
        let look = self.look().await;
        all_kept(&self.load.ledger().judge(&look))
    }

    async fn look(&mut self) -> Look {
        let witness = self.any_node();
        let is_healthy = async || match &witness {
            Some(node) => node.health().await.state == HealthState::Healthy,
            None => false,
        };
        let was_healthy = is_healthy().await;
        let look = self.load.read().await;
        Look {
            is_healthy: was_healthy && is_healthy().await,
            ..look
        }
    }

    async fn follow_advice(&mut self) -> Checked {
        let begun = Instant::now();
        let mut last_step = Instant::now();
        let mut advised = BTreeMap::new();
        let mut taken = BTreeSet::new();
        loop {
            self.boot().await;
            let advice = self.ask().await;
            let Some((first, _)) = advice.first() else {
                return Ok(());
            };
            if begun.elapsed() > TIME_LIMIT {
                return Err(format!("advice: it leads to no healthy cluster: {first}"));
            }
            if last_step.elapsed() > PATIENCE {
                taken.clear();
            }
            let mut steps: Vec<Step> = advice
                .iter()
                .flat_map(|(text, nodes)| advice::steps(text, nodes))
                .collect();
            steps.sort_by_key(Step::is_last_resort);
            let mut tried = BTreeSet::new();
            for step in steps {
                let since = *advised.entry(step.clone()).or_insert_with(Instant::now);
                let is_due = match step.is_last_resort() {
                    true => since.max(last_step).elapsed() >= LAST_RESORT_TIME,
                    false => since.elapsed() >= READING_TIME,
                };
                if is_due && !taken.contains(&step) && tried.insert(step.clone()) && self.attempt(&step).await
                {
                    taken.extend((step != Step::EmptyUnwanted).then_some(step));
                    last_step = Instant::now();
                    break;
                }
            }
            self.boot().await;
            sleep(INTERVAL).await;
        }
    }

    /// Returns whether the step was possible.
    async fn attempt(&mut self, step: &Step) -> bool {
        let is_done = self.take(step).await.is_ok();
        let text = format!("{step:?}");
        self.note(&format!(
            "the operator {} {text}",
            if is_done { "does" } else { "cannot do" }
        ));
        if is_done {
            self.world
                .trace()
                .count(text.split(['(', ' ']).next().unwrap_or_default());
        }
        is_done
    }

    /// Findings of a random node, and the errors of those that do not run. Empty if all is well.
    async fn ask(&mut self) -> Vec<Advice> {
        let mut advice = Vec::new();
        if let Some(node) = self.any_node() {
            let health = node.health().await;
            self.note(&format!("node {} says: {}", health.asked, health.summary));
            let findings = health
                .findings
                .iter()
                .filter(|found| found.state != HealthState::Healthy);
            let findings = findings.flat_map(|finding| [finding].into_iter().chain(&finding.effects));
            advice.extend(findings.map(|finding| read(finding, health.asked)));
        }
        advice.extend(
            self.ids()
                .into_iter()
                .filter_map(|node| Some((self.error(node)?, vec![node]))),
        );
        if !self.unwanted().is_empty() && (advice.is_empty() || !self.has_wanted_data()) {
            advice.clear();
            // Only clients notice that every node belongs to another cluster. This is the advice of the manual.
            advice.push((
                "give them their earlier directories back, or move their data directories away".into(),
                vec![1],
            ));
        }
        advice
            .iter()
            .for_each(|(text, nodes)| self.note(&format!("advice for {nodes:?}: {text}")));
        advice
    }

    fn any_node(&mut self) -> Option<Cluster> {
        let nodes: Vec<Cluster> = self
            .ids()
            .into_iter()
            .filter_map(|node| self.node(node))
            .collect();
        self.chance.pick(&nodes).cloned()
    }

    /// Checks that no advice has left the cluster with fewer voters or replicas, or a lower minimum.
    async fn check_safety(&self) -> Checked {
        let nodes = self.ids().len();
        let begun = Instant::now();
        let safety = || {
            let member = self.member()?;
            let voters = member.measure().voters;
            let map = member.partitions().assignments();
            let topic = map.topic(TOPIC)?;
            Some((
                voters,
                topic.partition(0)?.in_sync().count(),
                topic.effective().min_in_sync(),
            ))
        };
        loop {
            match safety() {
                found if found == Some((nodes, nodes, 2)) => return Ok(()),
                found if begun.elapsed() > PATIENCE => {
                    return Err(format!(
                        "advice: it has left voters, replicas and minimum at {found:?}"
                    ));
                }
                _ => sleep(INTERVAL / 4).await,
            }
        }
    }
}

/// Text that `status` shows for a finding.
fn read(finding: &HealthFinding, asked: NodeId) -> Advice {
    let HealthFinding {
        title,
        message,
        command,
        nodes,
        ..
    } = finding;
    let nodes = if nodes.is_empty() {
        vec![asked]
    } else {
        nodes.clone()
    };
    (format!("{title}. {message} `{command}`"), nodes)
}

fn all_kept(violations: &[String]) -> Checked {
    match violations {
        [] => Ok(()),
        _ => Err(violations.join("; ")),
    }
}
