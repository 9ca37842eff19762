//! Nodes that answer, and do not work.

use super::*;
use crate::monitor::stalls::Stall;
use rivven_cluster_peers::{condition::Bandwidth, report::Slowness};

const STALL: Stall = Stall {
    entries: 7,
    seconds: 4,
};

/// Failures that the cluster survives after `change`, and the reason.
fn survives(change: impl FnOnce(&mut Survey)) -> (Option<u64>, String) {
    let mut survey = healthy();
    change(&mut survey);
    let tolerance = judge(&survey.with_cut_links(), NOW_S).tolerance;
    (tolerance.failures, tolerance.reason)
}

fn cut(survey: &mut Survey, node: NodeId, peer: NodeId) {
    survey.change(node, |report| {
        report.silent.insert(peer, "no answer".into());
        report.unheard_ms.insert(peer, 4_000);
    });
}

#[test]
fn a_voter_that_cannot_stand_in_is_not_counted() {
    let faults: [fn(&mut Survey); 6] = [
        |survey| cut(survey, 1, 3),
        |survey| survey.change(2, |report| report.stalls.members = [(3, STALL)].into()),
        |survey| survey.change(3, |report| report.stalls.apply = Some(STALL)),
        |survey| survey.change(3, |report| report.raft.as_mut().unwrap().applied = 100),
        |survey| survey.change(3, |report| report.phase = "stopping".into()),
        |survey| survey.report_problem(3, "superseded", "an old copy"),
    ];
    for (number, fault) in faults.into_iter().enumerate() {
        let expected = (Some(0), "2 of 3 voters, 2 must agree".to_owned());
        assert_eq!(survives(fault), expected, "fault {number}");
    }
}

#[test]
fn the_minimum_of_replicas_in_sync_limits_what_is_survived() {
    let needs = |survey: &mut Survey, minimum| {
        survey.change_all(|report| report.partitions.tightest.as_mut().unwrap().minimum = minimum);
    };
    assert_eq!(survives(|survey| needs(survey, 2)).0, Some(1));
    let reason = "orders/0 has 3 replicas in sync, and needs 3".to_owned();
    assert_eq!(survives(|survey| needs(survey, 3)), (Some(0), reason));
}

#[test]
fn a_sick_node_counts_against_the_replicas_only_while_it_is_in_sync() {
    let hangs_of_five = |survey: &mut Survey, in_sync, out_of_sync: &[NodeId]| {
        for node in [4, 5] {
            survey.answers.insert(node, survey.answers[&1].clone());
        }
        survey.report_problem(3, "disk-hung", "a write has not returned");
        survey.change_all(|report| {
            report.raft.as_mut().unwrap().voters = (1..=5).collect();
            let partitions = &mut report.partitions;
            partitions.out_of_sync = out_of_sync.iter().copied().collect();
            for replicas in partitions.weakest.iter_mut().chain(&mut partitions.tightest) {
                (replicas.complete, replicas.in_sync) = (in_sync, in_sync);
            }
        });
    };
    assert_eq!(survives(|survey| hangs_of_five(survey, 2, &[3])).0, Some(1));
    let reason = "orders/0 has 2 replicas in sync, of which sick nodes may hold 1".to_owned();
    assert_eq!(
        survives(|survey| hangs_of_five(survey, 2, &[])),
        (Some(0), reason)
    );
}

#[test]
fn voters_that_need_a_sick_one_for_a_quorum_wait_for_those_that_are_down() {
    let first_line = |is_killed, code| {
        let mut survey = healthy();
        survey.report_problem(3, code, "the cause");
        if is_killed {
            survey.kill(2);
        }
        survey.change_all(|report| {
            let raft = report.raft.as_mut().unwrap();
            (raft.leader, raft.no_quorum) = (None, Some("no leader answers".into()));
        });
        judge(&survey, NOW_S).summary
    };
    assert_eq!(
        first_line(true, "log-refilling"),
        "UNHEALTHY · no quorum: the voters elect no leader; node 3: its damaged log is being refilled; node 2 does not \
         answer · on node 2 (10.0.0.2:9093): rivven-node run --config \
         FILE # or your own program"
    );
    assert_eq!(
        first_line(false, "link-too-slow"),
        "UNHEALTHY · node 3: round trips are too long for the election timeout, so no quorum: the voters elect no \
         leader · rivven-node doctor"
    );
}

#[test]
fn a_node_that_others_hear_is_not_taken_for_dead() {
    let heard = |survey: &mut Survey, unheard_ms| {
        cut(survey, 1, 3);
        survey.lose(3, "no answer");
        survey.relieve(3);
        survey.change(2, |report| report.unheard_ms = [(3, unheard_ms)].into());
    };
    check(
        |survey| heard(survey, 600),
        "DEGRADED · node 3 does not reach node 1 · rivven-node doctor",
        &["member-unreachable"],
    );
    check(
        |survey| heard(survey, 3_300),
        "DEGRADED · node 3 does not answer · on node 3 (10.0.0.3:9093): rivven-node run --config \
         FILE # or your own program",
        &["member-unreachable"],
    );
}

#[test]
fn a_follower_without_a_leader_serves_none_of_its_partitions() {
    check(
        |survey| {
            cut(survey, 3, 2);
            cut(survey, 2, 3);
            survey.change(3, |report| {
                let raft = report.raft.as_mut().unwrap();
                (raft.leader, raft.no_quorum) = (None, Some("no leader answers".into()));
            });
        },
        "UNHEALTHY · node 3 does not reach node 2, so 4 partitions have no leader · rivven-node doctor",
        &["member-unreachable>follower-stalled>partitions-leaderless"],
    );
}

#[test]
fn a_sick_minority_does_not_turn_an_election_into_a_lost_quorum() {
    let mut survey = healthy();
    survey.change_all(|report| report.raft.as_mut().unwrap().leader = None);
    survey.change(3, |report| {
        report.raft.as_mut().unwrap().no_quorum = Some("no leader answers".into())
    });
    let findings = judge(&survey, NOW_S).findings;
    let all = findings
        .iter()
        .flat_map(|found| found.effects.iter().chain([found]));
    let codes: Vec<&str> = all.map(|found| found.code.as_str()).collect();
    assert!(
        codes.contains(&"election") && !codes.contains(&"no-quorum"),
        "{codes:?}"
    );
}

#[test]
fn a_dead_node_is_not_blamed_for_the_stall_of_another() {
    check(
        |survey| {
            survey.kill(3);
            survey.change(2, |report| {
                report.stalls.commit = Some(STALL);
                report.stalls.members = [(1, STALL), (3, STALL)].into();
            });
        },
        "UNHEALTHY · leader node 2 commits nothing: no entry is stored by node 1 · rivven-node doctor",
        &["leader-stalled", "member-unreachable"],
    );
}

#[test]
fn only_the_replica_that_has_stopped_is_to_be_replaced() {
    let differ = |survey: &mut Survey| {
        for node in [1, 2, 3] {
            survey.report_problem(node, "replicas-differ", "the digests differ");
        }
    };
    check(
        |survey| {
            differ(survey);
            survey.relieve(3);
            survey.change(3, |report| {
                report.raft.as_mut().unwrap().down = Some("it differs".into())
            });
        },
        "DEGRADED · node 3: its state differs from that of others · rivven-node member replace 3",
        &["replicas-differ>follower-stalled"],
    );
    check(
        differ,
        "DEGRADED · node 1: another replica differs from it · on node 1 (10.0.0.1:9093): rivven-node status --node",
        &["replicas-differ"],
    );
}

#[test]
fn commands_name_the_paths_of_the_node() {
    check(
        |survey| {
            survey.report_problem(3, "issuer-key-untrusted", "another key");
            survey.change(3, |report| report.paths.ca_key = Some("/my keys/ca.key".into()));
        },
        "DEGRADED · node 3: its issuer key belongs to no trusted authority · on node 3 (10.0.0.3:9093): cp DIR/ca.key \
         '/my keys/ca.key'",
        &["issuer-key-untrusted"],
    );
    // The report has no paths, and has effects besides their causes.
    check(
        |survey| {
            survey.report_problem(3, "audit-failed", "no space");
            survey.report_problem(1, "duplicate-node-id", "another directory");
            survey.report_problem(1, "instance-differs", "another directory");
            survey.relieve(1);
        },
        "DEGRADED · node 1: it has another data directory than before · rivven-node member replace 1",
        &["instance-differs>duplicate-node-id", "audit-failed"],
    );
}

#[test]
fn a_problem_of_a_later_release_is_shown_with_its_own_words() {
    let sent = rivven_types::Explanation::from_message("fan-broken", "its fan has stopped");
    let problem = sent.with_remedy("replace it").into();
    check(
        |survey| survey.change(3, |report| report.problems.push(problem)),
        "DEGRADED · node 3: its fan has stopped · on node 3 (10.0.0.3:9093): rivven-node status --node",
        &["fan-broken"],
    );
    // Without a field for the remedy, the whole text is the cause.
    check(
        |survey| survey.report_problem(3, "fan-broken", "its fan is slow; it rattles"),
        "DEGRADED · node 3: its fan is slow; it rattles · on node 3 (10.0.0.3:9093): rivven-node status --node",
        &["fan-broken"],
    );
}

#[test]
fn a_cut_link_is_explained_with_the_address_of_the_called_node() {
    for (calls, expected) in [
        (
            &[(1, 3), (3, 1)][..],
            "Calls of node 3 to node 1 fail: address 1.",
        ),
        (&[(1, 3)], "Calls of node 1 to node 3 fail: address 3."),
    ] {
        let mut survey = healthy();
        for (node, peer) in calls {
            survey.change(*node, |report| {
                drop(report.silent.insert(*peer, format!("address {peer}")))
            });
        }
        let found = judge(&survey, NOW_S).findings.remove(0);
        assert_eq!(found.title, "node 3 does not reach node 1");
        assert!(found.message.starts_with(expected), "{found:?}");
    }
}

#[test]
fn the_end_of_a_cut_link_does_not_outvote_the_leader_with_a_newer_map() {
    let newer_map = |survey: &mut Survey| {
        cut(survey, 1, 3);
        survey.lose(3, "no answer");
        survey.change(2, |report| report.unheard_ms = [(3, 600)].into());
        survey.change(1, |report| {
            let partitions = &mut report.partitions;
            (partitions.generation, partitions.leaderless) = (10, 4);
            partitions.gone.insert(3);
        });
    };
    check(
        newer_map,
        "DEGRADED · node 3 does not reach node 1 · rivven-node doctor",
        &["member-unreachable"],
    );

    // A leader whose scan was late sends an empty summary.
    let mut survey = healthy();
    newer_map(&mut survey);
    let mut survey = survey.with_cut_links();
    assert!(survey.mistaken_for_gone().is_empty());
    survey.change(2, |report| report.partitions = PartitionReport::default());
    assert_eq!(judge(&survey, NOW_S).partitions.total, 12);
    assert_eq!(survey.mistaken_for_gone(), [3]);
}

#[test]
fn a_node_that_has_closed_its_connections_does_not_blame_the_others() {
    check(
        |survey| {
            survey.change(1, |report| report.phase = "stopping".into());
            survey.lose(2, "the transport is closed");
            survey.lose(3, "the transport is closed");
        },
        "UNHEALTHY · node 1 is stopping and reaches no quorum · on node 2 (10.0.0.2:9093): rivven-node status",
        &["member-stopping"],
    );
}

#[test]
fn nobody_is_told_to_start_a_removed_node() {
    check(
        |survey| {
            survey.lose(3, "it was removed");
            survey.change_all(|report| report.raft.as_mut().unwrap().voters = [1, 2].into());
        },
        "UNHEALTHY · node 3 was removed, so 4 partitions have no leader · rivven-node status --watch",
        &["member-unreachable>partitions-leaderless"],
    );
}

#[test]
fn a_member_with_an_empty_disk_is_named_before_it_has_reached_the_leader() {
    check(
        |survey| {
            survey.other_directories.insert(3);
            survey.change(3, |report| report.raft = None);
            survey.relieve(3);
        },
        "DEGRADED · node 3: it has another data directory than before · rivven-node member replace 3",
        &["instance-differs>follower-stalled"],
    );
    check(
        |survey| {
            survey.other_directories.insert(3);
            survey.change(3, |report| report.raft = None);
            survey.report_problem(3, "duplicate-node-id", "");
            survey.relieve(3);
        },
        "DEGRADED · node 3: it has another data directory than before · rivven-node member replace 3",
        &["instance-differs>duplicate-node-id>follower-stalled"],
    );
    // Its replacement was admitted, and has not registered yet.
    let mut survey = healthy();
    survey.other_directories.insert(3);
    survey.change_all(|report| report.founding = Some("f".into()));
    assert_eq!(judge(&survey, NOW_S).findings, []);
}

#[test]
fn the_link_of_a_leader_is_not_called_full_while_writers_wait_for_a_thin_follower() {
    let codes = |is_follower_thin: bool| {
        let mut survey = healthy();
        let link = |own, of_others| Some(Bandwidth { own, of_others });
        survey.change(2, |report| {
            (report.outcomes.writes.waiting_ms, report.condition.bandwidth) = (3_500, link(900_000, None));
            report.peers.entry(3).or_default().slowness = is_follower_thin.then_some(Slowness::Bandwidth);
        });
        survey.change(3, |report| {
            report.condition.bandwidth = link(100_000, is_follower_thin.then_some(900_000));
        });
        let findings = judge(&survey, NOW_S).findings.into_iter();
        findings
            .map(|found| (found.code, found.nodes))
            .collect::<Vec<_>>()
    };
    assert_eq!(codes(false), [("link-full".to_owned(), vec![2])]);
    assert_eq!(codes(true).first(), Some(&("bandwidth-low".to_owned(), vec![3])));
    assert!(codes(true).iter().all(|(code, _)| code != "link-full"));
}

#[test]
fn a_few_late_interrupted_or_refused_writes_are_not_healthy() {
    let late = |survey: &mut Survey| survey.change(3, |report| report.outcomes.writes.longest_ms = 3_100);
    let summary = "DEGRADED · writes take more than 3 s · rivven-node doctor";
    check(late, summary, &["writes-slow"]);
    let lost = |survey: &mut Survey| survey.change(3, |report| report.outcomes.writes.interrupted = 1);
    let summary = "DEGRADED · writes are interrupted · rivven-node doctor";
    check(lost, summary, &["writes-slow"]);
    let refused_through = |nodes: [NodeId; 2]| {
        move |survey: &mut Survey| {
            for node in nodes {
                survey.change(node, |report| report.outcomes.writes.refused = 1);
            }
        }
    };
    let summary = "DEGRADED · writes are refused as too many · rivven-node doctor";
    check(refused_through([1, 3]), summary, &["writes-slow"]);
    // The leader and a follower may count the same write.
    let mut survey = healthy();
    refused_through([2, 3])(&mut survey);
    assert_eq!(judge(&survey, NOW_S).state, HealthState::Healthy);
}

#[test]
fn a_disk_is_named_if_only_the_timeouts_of_the_controller_make_it_slow() {
    let mut survey = healthy();
    survey.change(3, |report| report.condition.sync = Duration::from_millis(600));
    assert_eq!(judge(&survey, NOW_S).findings, []);
    survey.change(2, |report| {
        report.peers.entry(3).or_default().slowness = Some(Slowness::Disk)
    });
    let findings = judge(&survey, NOW_S).findings;
    let named = Vec::from_iter(findings.iter().map(|found| (&*found.code, &found.nodes[..])));
    assert_eq!(named, [("disk-slow", &[3][..])]);
    assert!(findings[0].message.contains("takes 600 ms"), "{findings:?}");
}

#[test]
fn the_fault_of_one_node_does_not_hide_the_slow_disk_of_another() {
    let hangs: fn(&mut Survey) = |survey| survey.report_problem(3, "disk-hung", "a write has not returned");
    let starves: fn(&mut Survey) = |survey| {
        survey.change(3, |report| report.condition.late = Duration::from_secs(1));
        survey.change(2, |report| {
            report.peers.entry(3).or_default().slowness = Some(Slowness::Process)
        });
    };
    for fault in [hangs, starves] {
        let mut survey = healthy();
        fault(&mut survey);
        for node in [1, 3] {
            survey.change(node, |report| report.is_disk_slow = true);
        }
        let findings = judge(&survey, NOW_S).findings;
        let slow = findings.iter().filter(|found| found.code == "disk-slow");
        assert_eq!(
            Vec::from_iter(slow.map(|found| &found.nodes[..])),
            [[1]],
            "{findings:?}"
        );
    }
}

#[test]
fn a_thin_link_is_named_although_calls_get_lost_on_it() {
    let thin = |survey: &mut Survey| {
        let own = 100_000;
        let of_others = Some(900_000);
        survey.change(1, |report| {
            report.condition.bandwidth = Some(Bandwidth { own, of_others })
        });
        survey.change(2, |report| {
            report.peers.entry(1).or_default().slowness = Some(Slowness::Bandwidth)
        });
        survey.relieve(1);
        survey.asked = 3;
    };
    let faults: [fn(&mut Survey); 2] = [|survey| cut(survey, 3, 1), |survey| survey.lose(1, "no answer")];
    for fault in faults {
        let change = |survey: &mut Survey| {
            thin(survey);
            fault(survey);
        };
        check(
            change,
            "DEGRADED · node 1: its link is much slower than the others · on node 1 (10.0.0.1:9093): ip -s link && \
             tc -s qdisc",
            &["bandwidth-low>member-unreachable"],
        );
        assert_eq!(survives(change).1, "2 of 3 voters, 2 must agree");
    }
}

#[test]
fn a_node_that_has_just_started_is_given_five_seconds_to_catch_up() {
    let symptoms: [fn(&mut Survey); 6] = [
        |survey| survey.change(2, |report| report.stalls.members = [(1, STALL)].into()),
        |survey| survey.change(1, |report| report.raft = None),
        |survey| survey.report_problem(1, "peer-unreachable", "no answer"),
        |survey| cut(survey, 1, 3),
        |survey| cut(survey, 2, 1),
        |survey| [2, 3].into_iter().for_each(|node| cut(survey, node, 1)),
    ];
    for (number, symptom) in symptoms.into_iter().enumerate() {
        let at_age = |age_s| {
            let mut survey = healthy();
            survey.relieve(1);
            survey.change(1, |report| report.age_s = age_s);
            symptom(&mut survey);
            judge(&survey, NOW_S)
        };
        let early = at_age(4);
        let summary = "DEGRADED · node 1 has just started · rivven-node status --watch";
        assert_eq!(early.summary, summary, "symptom {number}");
        let late = at_age(5);
        assert_eq!(late.findings, at_age(3_600).findings, "symptom {number}");
        assert_eq!(early.tolerance, late.tolerance, "symptom {number}");
        assert_eq!(early.findings[0].code, late.findings[0].code);
        assert!(early.findings[0].message.ends_with(&late.findings[0].message));
    }
}

#[test]
fn the_start_of_a_node_explains_no_other_fault() {
    let faults: [fn(&mut Survey); 4] = [
        |survey| survey.kill(3),
        |survey| cut(survey, 2, 3),
        |survey| [1, 2].into_iter().for_each(|peer| cut(survey, 3, peer)),
        |survey| survey.report_problem(1, "disk-hung", "a write has not returned"),
    ];
    for (number, fault) in faults.into_iter().enumerate() {
        let mut survey = healthy();
        fault(&mut survey);
        let expected = judge(&survey, NOW_S).findings;
        survey.change(1, |report| report.age_s = 4);
        assert_eq!(judge(&survey, NOW_S).findings, expected, "fault {number}");
    }
}
