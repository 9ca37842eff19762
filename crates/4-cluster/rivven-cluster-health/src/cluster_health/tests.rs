//! Table tests of the judgement: each unhealthy state has one line that says what an operator reads first.

use std::{collections::BTreeMap, time::Duration};

use rivven_cluster_runtime::{HealthState, Problem};
use rivven_transport_rpc::LinkFault;
use rivven_types::NodeId;

use super::{
    HealthFinding,
    judge::judge,
    partitions::{PartitionReport, ReplicaReport, Share},
    report::{CertificateReport, NodeReport, RaftReport},
    survey::{Answer, NoReport, Survey},
};

mod credentials;
mod services;
mod sick;

/// Time of the judgement, in seconds since 1970-01-01 UTC.
const NOW_S: u64 = 1_800_000_000;

const DAY_S: u64 = 24 * 3_600;

fn raft(node: NodeId) -> RaftReport {
    RaftReport {
        role: if node == 2 { "leader" } else { "follower" }.into(),
        term: 3,
        leader: Some(2),
        committed: 50_000,
        applied: 50_000,
        last: 50_000,
        voters: [1, 2, 3].into(),
        initialized: true,
        ..RaftReport::default()
    }
}

/// Partitions of the topic `orders` with a replica on each node.
fn partitions() -> PartitionReport {
    let weakest = ReplicaReport {
        topic: "orders".into(),
        partition: 0,
        wanted: 3,
        replicas: 3,
        complete: 3,
        in_sync: 3,
        minimum: 1,
        candidates: vec![1, 2, 3],
        ..ReplicaReport::default()
    };
    PartitionReport {
        generation: 9,
        total: 12,
        tightest: Some(weakest.clone()),
        weakest: Some(weakest),
        nodes: (1..=3).map(|node| (node, Share { led: 4, held: 12 })).collect(),
        ..PartitionReport::default()
    }
}

fn report(node: NodeId) -> NodeReport {
    let levels: BTreeMap<String, u32> = [("rivven".to_owned(), 2)].into();
    NodeReport {
        version: "0.1.0".into(),
        phase: "running".into(),
        age_s: 3_600,
        data_dir: format!("/data/{node}"),
        raft: Some(raft(node)),
        gossip: (1..=3).map(|node| (node, "alive".to_owned())).collect(),
        partitions: partitions(),
        certificate: CertificateReport {
            from_s: NOW_S - 65 * DAY_S,
            until_s: NOW_S + 300 * DAY_S,
            renews: true,
            issues: false,
        },
        features: levels.clone(),
        finalized: levels,
        ..NodeReport::default()
    }
}

/// Answers of three healthy nodes to node 1. Node 2 leads.
fn healthy() -> Survey {
    let answer = |node| Answer {
        address: Some(format!("10.0.0.{node}:9093")),
        round_trip: (node != 1).then_some(Duration::from_micros(300)),
        report: Ok(report(node)),
        fault: None,
    };
    Survey {
        cluster_id: "c".into(),
        asked: 1,
        answers: (1..=3).map(|node| (node, answer(node))).collect(),
        ..Survey::default()
    }
}

impl Survey {
    fn change(&mut self, node: NodeId, change: impl FnOnce(&mut NodeReport)) {
        change(self.answers.get_mut(&node).unwrap().report.as_mut().unwrap());
    }

    fn change_all(&mut self, change: impl Fn(&mut NodeReport)) {
        for answer in self.answers.values_mut() {
            answer.report.iter_mut().for_each(&change);
        }
    }

    /// The node does not answer. Gossip knows it.
    fn kill(&mut self, node: NodeId) {
        self.lose(node, "its port is closed");
        self.change_all(|report| {
            report.gossip.insert(node, "dead".into());
            report.partitions.gone.insert(node);
        });
    }

    /// Other nodes lead the partitions of the node.
    fn relieve(&mut self, node: NodeId) {
        self.change_all(|report| report.partitions.nodes.get_mut(&node).unwrap().led = 0);
    }

    fn lose(&mut self, node: NodeId, cause: &str) {
        self.answers.get_mut(&node).unwrap().report = Err(NoReport::Silent(cause.into()));
    }

    fn report_problem(&mut self, node: NodeId, code: &str, message: &str) {
        let problem = Problem::from(rivven_types::Explanation::from_message(code, message));
        self.change(node, |report| report.problems.push(problem));
    }
}

/// Changes the answers of a healthy cluster, and checks the first line of the judgement and the codes of all findings,
/// each as `cause>effect>effect`.
#[track_caller]
fn check(change: impl FnOnce(&mut Survey), summary: &str, codes: &[&str]) {
    let mut survey = healthy();
    change(&mut survey);
    let health = judge(&survey.with_cut_links(), NOW_S);
    let with_effects = |found: &HealthFinding| {
        let effects = found.effects.iter().map(|effect| format!(">{}", effect.code));
        format!("{}{}", found.code, effects.collect::<String>())
    };
    let found: Vec<String> = health.findings.iter().map(with_effects).collect();
    let found: Vec<&str> = found.iter().map(String::as_str).collect();
    assert_eq!((health.summary.as_str(), found.as_slice()), (summary, codes));
    for found in &health.findings {
        let HealthFinding {
            title,
            message,
            command,
            ..
        } = found;
        assert!(
            !title.is_empty() && !message.is_empty() && !command.is_empty(),
            "{found:?}"
        );
    }
}

#[test]
fn nodes_on_both_sides_of_a_recovery_are_the_headline_whatever_else_is_wrong() {
    let mut survey = healthy();
    survey.kill(2);
    survey.kill(3);
    survey.change(1, |report| report.sides.abandoned = [4, 5].into());
    let summary = judge(&survey, NOW_S).summary;
    assert!(
        summary.starts_with("UNHEALTHY · two histories: nodes 4, 5 run with"),
        "{summary}"
    );
    let mut survey = healthy();
    survey.change(2, |report| report.sides.recovered = [4].into());
    let summary = judge(&survey, NOW_S).summary;
    assert!(
        summary.starts_with("UNHEALTHY · two histories: the cluster was recovered on node 4"),
        "{summary}"
    );
}

#[test]
fn a_recovered_node_is_to_be_reset_before_it_starts_beside_the_old_history() {
    let mut survey = healthy();
    survey.kill(3);
    survey.change(2, |report| report.sides.stopped_recovered = [3].into());
    let health = judge(&survey, NOW_S);
    assert_eq!(
        health.summary,
        "DEGRADED · node 3 does not answer, and last ran with a recovered history · on node 3 (10.0.0.3:9093): \
         rivven-node reset --data-dir DIR # if the recovery was a mistake"
    );
    assert_eq!(health.findings[0].code, "member-unreachable");
    assert_eq!(health.findings[0].actions, []);

    // An old minority cannot go on, so the recovered node has the copy that counts.
    survey.kill(2);
    survey.change(1, |report| report.sides.stopped_recovered = [2, 3].into());
    let summary = judge(&survey, NOW_S).summary;
    assert!(summary.contains("rivven-node run --config FILE"), "{summary}");
}

#[test]
fn the_command_of_a_service_is_not_advised_for_another_problem_with_the_same_code() {
    let mut survey = healthy();
    survey.report_problem(1, "backup-failed", "a state has failed");
    survey.report_problem(1, "backup-failed", "a topic has failed");
    let of_service = HealthFinding {
        code: "backup-failed".into(),
        message: "a topic has failed".into(),
        command: "rivven-node topic describe orders".into(),
        ..HealthFinding::default()
    };
    survey.change(1, |report| report.service_findings.push(of_service.clone()));
    let findings = judge(&survey, NOW_S).findings;
    assert_eq!(findings.len(), 2, "{findings:?}");
    for found in &findings {
        let has_its_command = found.command == of_service.command;
        assert_eq!(has_its_command, found.message == of_service.message, "{found:?}");
    }
}

#[test]
fn a_healthy_cluster_says_what_it_survives() {
    check(
        |_| {},
        "HEALTHY · leader node 2 · survives 1 more failure · 0 partitions without leader",
        &[],
    );
    check(
        |survey| {
            survey.change_all(|report| {
                let weakest = report.partitions.weakest.as_mut().unwrap();
                (weakest.wanted, weakest.complete) = (1, 1);
            });
        },
        "HEALTHY · leader node 2 · survives 0 more failures (topic orders has 1 replica) · 0 partitions without leader",
        &["single-replica"],
    );
}

#[test]
fn dead_nodes_are_named_with_the_command_that_starts_them() {
    check(
        |survey| survey.kill(3),
        "DEGRADED · node 3 does not answer · on node 3 (10.0.0.3:9093): rivven-node run --config \
         FILE # or your own program",
        &["member-unreachable"],
    );
    check(
        |survey| {
            survey.kill(2);
            survey.kill(3);
            survey.change(1, |report| {
                let raft = report.raft.as_mut().unwrap();
                (raft.leader, raft.no_quorum) = (None, Some("no leader is elected".into()));
            });
        },
        "UNHEALTHY · no quorum: nodes 2, 3 do not take part · on node 2 (10.0.0.2:9093): rivven-node run --config \
         FILE # or your own program",
        &["no-quorum>member-unreachable>member-unreachable>partitions-leaderless"],
    );
}

#[test]
fn a_node_that_stops_in_order_is_no_failure() {
    check(
        |survey| {
            survey.change(3, |report| {
                report.phase = "stopping".into();
                report.raft.as_mut().unwrap().down = Some("it was shut down".into());
            });
            survey.report_problem(3, "raft-stopped", "it was shut down");
            survey.relieve(3);
        },
        "DEGRADED · node 3 is stopping · on node 3 (10.0.0.3:9093): rivven-node run --config \
         FILE # or your own program",
        &["member-stopping"],
    );
}

#[test]
fn an_election_is_no_alarm_until_it_fails() {
    let without_leader = |survey: &mut Survey, cause: Option<&str>| {
        survey.change_all(|report| {
            let raft = report.raft.as_mut().unwrap();
            (raft.leader, raft.no_quorum) = (None, cause.map(str::to_owned));
        });
    };
    check(
        // The followers have not noticed yet that their leader is gone.
        |survey| survey.lose(2, "its port is closed"),
        "UNHEALTHY · node 2 does not answer, so 4 partitions have no leader · on node 2 (10.0.0.2:9093): rivven-node run \
         --config FILE # or your own program",
        &["member-unreachable>election>partitions-leaderless"],
    );
    check(
        |survey| without_leader(survey, None),
        "DEGRADED · an election is under way · rivven-node status --watch",
        &["election"],
    );
    check(
        |survey| without_leader(survey, Some("no voter has a majority")),
        "UNHEALTHY · no quorum: the voters elect no leader · rivven-node doctor",
        &["no-quorum>partitions-leaderless"],
    );
}

#[test]
fn a_full_disk_takes_a_node_out_of_the_quorum() {
    let fill = |survey: &mut Survey, node| {
        survey.change(node, |report| {
            let raft = report.raft.as_mut().unwrap();
            (raft.role, raft.down) = ("suspended".into(), Some("the disk is full".into()));
        });
        survey.report_problem(node, "disk-full", "the disk is full; free some space");
        survey.relieve(node);
    };
    check(
        |survey| fill(survey, 3),
        "DEGRADED · node 3: its disk is full · on node 3 (10.0.0.3:9093): df -h /data/3",
        &["disk-full>follower-stalled"],
    );
    check(
        |survey| {
            fill(survey, 2);
            fill(survey, 3);
        },
        "UNHEALTHY · no quorum: nodes 2, 3 do not take part · on node 2 (10.0.0.2:9093): df -h /data/2",
        &["no-quorum", "disk-full", "disk-full"],
    );
}

#[test]
fn certificates_are_named_before_they_expire() {
    let until = |survey: &mut Survey, until_s: u64| {
        survey.change(3, |report| report.certificate.until_s = until_s);
    };
    check(
        |survey| until(survey, NOW_S + 3 * DAY_S),
        "DEGRADED · the certificate of node 3 expires in 3 days · on the machine with ca.key: rivven-node cert issue \
         --ca DIR --node 3",
        &["certificate-expiring"],
    );
    check(
        |survey| until(survey, NOW_S - 1),
        "DEGRADED · the certificate of node 3 has expired · on the machine with ca.key: rivven-node cert issue \
         --ca DIR --node 3",
        &["certificate-expired"],
    );
    check(
        |survey| {
            survey.kill(3);
            survey.lose(3, "the peer refused it: its certificate has expired");
            survey.answers.get_mut(&3).unwrap().fault = Some(LinkFault::CertificateExpired);
        },
        "DEGRADED · node 3 has an expired certificate · on the machine with ca.key: rivven-node cert issue --ca DIR \
         --node 3",
        &["member-unreachable"],
    );
    check(
        |survey| {
            survey.kill(3);
            survey.lose(
                3,
                "this node refused the peer: invalid peer certificate: UnknownIssuer",
            );
            survey.answers.get_mut(&3).unwrap().fault = Some(LinkFault::OtherAuthority);
        },
        "DEGRADED · node 3 runs with a certificate of another authority · on the machine with ca.key: rivven-node cert \
         issue --ca DIR --node 3",
        &["member-unreachable"],
    );
    check(
        |survey| {
            survey.lose(2, "refused");
            survey.lose(3, "refused");
            survey.change(1, |report| report.certificate.until_s = NOW_S - 1);
        },
        "UNHEALTHY · the certificate of node 1 has expired, so the others refuse it · on the machine with ca.key: \
         rivven-node cert issue --ca DIR --node 1",
        &["certificate-expired"],
    );
    // An issuer renews a certificate of a month in time; without one, that is only worth a note.
    for (issues, codes) in [(true, &[][..]), (false, &["certificate-expiring"][..])] {
        check(
            |survey| {
                survey.change(1, |report| report.certificate.issues = issues);
                survey.change(3, |report| {
                    (report.certificate.from_s, report.certificate.until_s) =
                        (NOW_S - 17 * DAY_S, NOW_S + 13 * DAY_S);
                });
            },
            "HEALTHY · leader node 2 · survives 1 more failure · 0 partitions without leader",
            codes,
        );
    }
}

#[test]
fn partitions_and_followers_that_are_behind_are_counted() {
    check(
        |survey| survey.change(3, |report| report.raft.as_mut().unwrap().applied = 100),
        "DEGRADED · node 3 lacks 49900 log entries · rivven-node status --watch",
        &["follower-behind"],
    );
    let example = |complete, candidates: &[NodeId]| ReplicaReport {
        topic: "orders".into(),
        partition: 7,
        wanted: 2,
        replicas: 2,
        complete,
        in_sync: complete,
        minimum: 1,
        candidates: candidates.to_vec(),
        ..ReplicaReport::default()
    };
    check(
        |survey| {
            survey.kill(3);
            survey.change(1, |report| {
                report.partitions.generation += 1;
                report.partitions.leaderless = 1;
                report.partitions.first_leaderless = Some(example(0, &[3]));
            });
        },
        "UNHEALTHY · node 3 does not answer, so 1 partition has no leader · on node 3 (10.0.0.3:9093): rivven-node run \
         --config FILE # or your own program",
        &["member-unreachable>partitions-leaderless"],
    );
    check(
        |survey| {
            survey.change_all(|report| {
                report.partitions.under_replicated = 5;
                report.partitions.first_under_replicated = Some(example(1, &[1]));
                report.partitions.weakest = Some(example(1, &[1]));
            });
        },
        "DEGRADED · 5 partitions have too few replicas in sync · rivven-node status --watch",
        &["partitions-under-replicated"],
    );
}

#[test]
fn blocked_gossip_of_a_new_node_is_a_warning() {
    let mut survey = healthy();
    survey.change(3, |report| report.age_s = 4);
    survey.report_problem(3, "gossip-blocked", "not by gossip");
    let health = judge(&survey, NOW_S);
    let titles = Vec::from_iter(health.findings.iter().map(|found| found.title.as_str()));
    assert_eq!(titles, ["gossip does not work yet on node 3"]);
    assert_eq!(health.state, HealthState::Healthy);
}

#[test]
fn blocked_connections_between_other_nodes_are_found() {
    check(
        |survey| {
            survey.change(3, |report| report.gossip = [(3, "alive".to_owned())].into());
            for node in [1, 2] {
                survey.change(node, |report| drop(report.gossip.insert(3, "dead".into())));
            }
        },
        "DEGRADED · gossip does not reach node 3 · on node 3 (10.0.0.3:9093): rivven-node config check FILE",
        &["gossip-blocked"],
    );
    check(
        |survey| {
            survey.change(2, |report| drop(report.silent.insert(3, "no answer".into())));
        },
        "DEGRADED · node 3 does not reach node 2 · rivven-node doctor",
        &["member-unreachable"],
    );
}

#[test]
fn a_removed_node_judges_only_itself() {
    check(
        |survey| {
            for node in [2, 3] {
                survey.answers.get_mut(&node).unwrap().report = Err(NoReport::Removed("removed".into()));
            }
            survey.report_problem(1, "member-removed", "node 1 was removed");
        },
        "UNHEALTHY · node 1 was removed from the cluster and still runs · rivven-node member add 1",
        &["member-removed"],
    );
}

#[test]
fn a_founder_that_never_came_has_a_row() {
    let mut survey = healthy();
    survey.answers.remove(&3);
    survey.unanswered = vec![("node3:9093".into(), "the name does not resolve".into())];
    survey.change_all(|report| {
        (report.raft, report.phase) = (None, "founding".into());
        report.waits = Some("waiting for node3:9093".into());
    });
    let health = judge(&survey, NOW_S);
    assert_eq!(
        health.summary,
        "UNHEALTHY · the cluster is not founded: no node answers at node3:9093 · on node3:9093: rivven-node run --config \
         FILE # or your own program"
    );
    let absent = health.nodes.last().unwrap();
    assert_eq!((absent.node_id, absent.answers), (None, false));
    assert_eq!(absent.cause.as_deref(), Some("the name does not resolve"));
}

#[test]
fn an_upgrade_is_information() {
    let summary = "HEALTHY · leader node 2 · survives 1 more failure · 0 partitions without leader";
    check(
        |survey| survey.change(2, |report| report.version = "9.0.0".into()),
        summary,
        &["mixed-releases"],
    );
    check(
        |survey| survey.change_all(|report| report.features = [("rivven".into(), 3)].into()),
        summary,
        &["feature-level-available"],
    );
}

#[test]
fn reports_of_later_releases_are_understood() {
    let text = r#"{"version":"9.0","later":[1],"raft":{"role":"leader","later":{}},"gossip":{"3":"alive"}}"#;
    let report: NodeReport = serde_json::from_str(text).unwrap();
    assert_eq!((report.version.as_str(), report.gossip.len()), ("9.0", 1));
    assert_eq!(judge(&healthy(), NOW_S).state, HealthState::Healthy);
}
