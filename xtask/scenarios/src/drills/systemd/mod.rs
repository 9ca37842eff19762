//! `cargo xtask systemd`: installs three hosts with the unit file, and runs the disaster drills on them.

use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Result, ensure};
use xtask_support::program;

use super::{
    machine::Machine,
    steps::{
        self,
        Step::{self, Page, Script},
        blocks,
    },
};

pub(super) const SYSTEMD: &str = "/lib/systemd/systemd";
/// Sets up a machine with three hosts.
pub(super) const HOSTS: &str = include_str!("hosts.sh");

/// Functions of the scripts.
const PRELUDE: &str = r#"
kv() { rivven-node kv "$@" --server node1:9093,node2:9093,node3:9093 --tls-dir client; }
intact() {
    [ "$(kv get place)" = kept ]
    for host; do
        [ -z "$(ssh $host 'find /var/lib/rivven /etc/rivven/tls ! -user rivven ! -name lost+found')" ]
    done
}"#;
/// Waits until systemd runs on all hosts.
pub(super) const BOOTED: &str = "
for host in node1 node2 node3; do
    timeout 30 sh -c \"until ssh $host systemctl is-system-running; do sleep 0.1; done\"
done";
/// Checks that the restrictions of the unit are in effect, and that a node starts under them after a crash.
const CONFINED: &str = r#"
ssh node1 'process=/proc/$(systemctl show --value -p MainPID rivven-node)
    grep "Seccomp:.2" $process/status && grep "^[^ ]* /etc [^ ]* ro" $process/mounts'
ssh node1 'systemctl kill --signal KILL rivven-node; systemctl restart rivven-node'
timeout 60 sh -c 'until ssh node1 rivven-node status; do sleep 0.2; done'"#;
/// Checks that a local process gets only probes and metrics.
const CLOSED: &str = r#"
for host in node1 node2 node3; do
    anonymous() { ssh $host "curl --silent --output /dev/null --write-out '%{http_code}' http://127.0.0.1:$1"; }
    [ "$(anonymous 9640/v1/kv/place)" = 401 ]
    [ "$(anonymous 9640/v1/status)" = 401 ]
    [ "$(anonymous 9641/metrics)" = 200 ]
done
ssh node1 'setpriv --reuid nobody --regid nogroup --clear-groups rivven-node status' 2>&1 | grep token-missing
ssh node1 'setpriv --reuid rivven --regid rivven --clear-groups rivven-node status'
ssh node1 rivven-node doctor >logs/doctor || true
grep 'measured nodes: 1, 2, 3' logs/doctor
grep authority-key logs/doctor"#;
/// Gives this machine the certificate of a client.
const CLIENT: &str = "
ssh node1 rivven-node cert issue --ca /etc/rivven/ca --client test
ssh node1 tar -C /etc/rivven/ca -c client-test | tar -x
ln -s client-test client
kv put place kept";
/// Turns backups on with one setting, while their volume is missing, and then mounts it.
const BACKUP_VOLUME: &str = r#"
ssh node2 'echo "  backup: { dir: /mnt/volume/backups }" >> /etc/rivven/node.yaml; systemctl restart rivven-node'
timeout 60 sh -c 'until ssh node2 rivven-node status | grep backup-failed; do sleep 0.2; done'
ssh node2 'mkdir /mnt/volume && mount -t tmpfs tmpfs /mnt/volume && install -d -o rivven /mnt/volume/backups'
ssh node2 systemctl restart rivven-node
timeout 90 sh -c 'until ssh node2 rivven-node backup list /mnt/volume/backups; do sleep 0.2; done'"#;
const INSTALL: &[Step] = &[
    Script("boot", BOOTED),
    Page("prepare the hosts", &[]),
    Page("create the cluster", &["HEALTHY"]),
    Page("keep a copy", &[]),
    Script("restart after a crash", CONFINED),
    Script("write a key", CLIENT),
    Script("reads need a token", CLOSED),
];
/// Steps of the drills, which run twice.
const DRILLS: &[Step] = &[
    Page("back up", &[]),
    Page("lose everything", &[]),
    Page(
        "restore",
        &[
            "belong to user rivven",
            "has restarted",
            "the key is back",
            "the record is back",
        ],
    ),
    Script("the key is restored", "intact node1"),
    Page("lose the quorum", &["no quorum"]),
    Page("recover", &["valid again"]),
    Script("the key is recovered", "intact node3"),
    Page(
        "the old majority returns",
        &["this is the old one", "before the recovery", "[-]founded"],
    ),
    Script(
        "clients leave the old majority",
        "rivven-node kv put side recovered --server node1:9093 --tls-dir client
        [ \"$(rivven-node kv get side --server node3:9093 --tls-dir client)\" = recovered ]",
    ),
    Page("the others join", &["survives 1 more", "the key is back"]),
    Script("the key is kept", "intact node1 node2 node3"),
];
/// Last steps, because the drills erase only the data directory.
const OTHER_VOLUME: &[Step] = &[
    Page("records on another volume", &[]),
    Script(
        "the nodes write there",
        "timeout 60 sh -c 'until ssh node1 rivven-node status; do sleep 0.2; done'
        for host in node1 node2 node3; do ssh $host test -s /var/lib/rivven-records/owner.json; done",
    ),
    Script("a missing backup volume stops no node", BACKUP_VOLUME),
];
/// State of the hosts, for failure reports.
const REPORT: &str = "
tail logs/*
for host in node1 node2 node3; do ssh $host 'tail /var/log/services; rivven-node status' || true; done";

/// Settings of the test.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Args {
    /// Fail without systemd, instead of skipping the test.
    #[arg(long)]
    require: bool,
    /// Path of the `rivven-node` program. Default: build it.
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
}

/// Runs the test. It needs root.
pub(crate) fn main(root: &Path, args: &Args) -> Result<()> {
    if !Path::new(SYSTEMD).exists() {
        ensure!(!args.require, "{SYSTEMD} is missing; install systemd");
        println!("skipped: {SYSTEMD} is missing");
        return Ok(());
    }
    let program = match &args.binary {
        Some(program) => std::path::absolute(program)?,
        None => program::build(root, "rivven-node", None)?,
    };
    let docs = root.join("docs");
    let read = |page: &str| fs::read_to_string(docs.join("operating").join(page));
    let install = read("install.md")?;
    let drills = read("drills.md")?;
    let blocks = blocks(&install, "text")
        .take(3)
        .chain(blocks(&drills, "text"))
        .chain(blocks(&drills, "text"))
        .chain(blocks(&install, "text").skip(3));
    let machine = Machine::start(HOSTS, Path::new("/usr"), &program)?;
    machine.run("ln -s \"$1\" docs", &[&docs])?;
    let result = steps::run(
        &machine,
        (&drills, blocks),
        PRELUDE,
        &[INSTALL, DRILLS, DRILLS, OTHER_VOLUME].concat(),
    );
    if result.is_err() {
        let report = machine.run(REPORT, &[]);
        println!("{}", report.unwrap_or_else(|error| format!("{error:#}")));
    }
    result
}
