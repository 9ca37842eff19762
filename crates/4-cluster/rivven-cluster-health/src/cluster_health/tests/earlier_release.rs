//! Causes in the reports of this release and of earlier ones.

use rivven_transport_rpc::LinkFault;

use crate::cluster_health::report::{Causes, NodeReport};

#[test]
fn the_causes_in_a_report_of_release_0_1_4_are_found() {
    let released = r#"{
        "silent": {"2": "the MTU of the path to 10.0.0.2:9093 is too small", "3": "no node answered at 10.0.0.3:9093"},
        "problems": [
            {"code": "raft-stopped", "message": "node 2, the leader, lacks entry 5. This node is intact and stops to keep them."},
            {"code": "backup-failed", "message": "/backups: not found; create the directory, or mount its disk"}
        ]
    }"#;
    let found = NodeReport::decode(released).unwrap().causes;
    assert_eq!(found.links, [(2, LinkFault::MtuTooSmall)].into());
    assert!(found.keeps_entries && found.is_backup_dir_missing);
    assert_eq!(NodeReport::decode("{}").unwrap().causes, Causes::default());
}

#[test]
fn the_words_of_a_report_with_causes_decide_nothing() {
    let report = r#"{
        "causes": {"are_stated": true, "links": {"3": "cause-of-a-later-release"}},
        "silent": {"2": "the MTU of the path"},
        "problems": [{"code": "state-failed", "message": "create the directory. This node is intact and stops to keep them"}]
    }"#;
    let found = NodeReport::decode(report).unwrap().causes;
    assert_eq!(found.links, [(3, LinkFault::Unknown)].into());
    assert!(!found.keeps_entries && !found.is_backup_dir_missing);
}
