//! `cargo xtask kubernetes`: runs the commands of `docs/kubernetes.md` on a Kubernetes cluster of one machine.

mod tools;

use std::{
    env, fs,
    path::{Path, PathBuf},
};

use anyhow::Result;
use xtask_support::program;

use super::{
    machine::Machine,
    steps::{
        self,
        Step::{self, Inline, Page, Script},
        timed,
    },
};

/// Page with the commands.
const PAGE: &str = "docs/kubernetes.md";
/// Commands of the page for other clusters: with an image registry, and with cert-manager.
const ELSEWHERE: [&str; 2] = ["docker build", "kubectl apply -k"];

/// Writes the manifest of release 0.1.5, with the image of this test. Argument: the root of the repository.
const RELEASED: &str = r#"
git -C "$1" show ee99fb3e:docs/kubernetes/rivven.yaml >released.yaml
sed -i "s|^ *image: .*|$(grep --max-count 1 '^ *image: ' docs/kubernetes/rivven.yaml)|" released.yaml"#;
/// Waits until the cluster can run pods.
const READY: &str = "
timeout 90 sh -c 'until [ -s logs/disks ] && kubectl get serviceaccount/default; do sleep 0.2; done'
kubectl wait --for=condition=Ready node/machine";
/// Writes and reads a key through `kubectl port-forward` to each pod, so two of the pods must relay to the leader. A
/// routing rule refuses direct connections to the pods, as for a client outside Kubernetes.
const PORT_FORWARD: &str = r#"
direct='iif lo to 10.244.0.0/24 ipproto tcp dport 9093 prohibit'
ip rule add $direct
if kv get place --carrier tcp --timeout 1s; then exit 1; fi
outside() { rivven-node kv "$@" --server 127.0.0.1:9093 --carrier tcp --tls-dir client; }
for pod in rivven-0 rivven-1 rivven-2; do
    kubectl port-forward "$pod" 9093 >"logs/forward-$pod" 2>&1 &
    forward=$!
    retry grep --quiet Forwarding "logs/forward-$pod"
    outside put forwarded "$pod"
    [ "$(outside get forwarded)" = "$pod" ]
    kill "$forward"
    wait "$forward" || true
done
ip rule delete $direct"#;
/// Checks that no pod serves keys without a token, and that no node's container has the authority's key.
const CLOSED: &str = r#"
for pod in rivven-0 rivven-1 rivven-2; do
    choose "$pod"
    [ "$(anonymous 9640/v1/kv/place)" = 401 ]
    [ "$(anonymous 9640/v1/status)" = 401 ]
    [ "$(anonymous 9641/metrics)" = 200 ]
    [ -z "$(key_files "$process")" ]
    [ -n "$(key_files "$(process_of "$pod" renewal)")" ]
    grep '^[^ ]* /run/rivven [^ ]* ro' "/proc/$process/mounts"
done
[ "$(open_access)" = 'measured [1,2,3]' ]"#;
/// Gives a running node a certificate with one day left. The node must then use a later one than it started with.
const RENEWAL: &str = r#"
choose rivven-1
expiry() {
    [ "$(anonymous 9641/metrics)" = 200 ]
    awk '/^rivven_certificate_expiry_timestamp_seconds/ { print $NF }' logs/answer
}
before=$(expiry)
own=/proc/$(process_of rivven-1 renewal)/root/run/rivven
install -D -m 600 "$own/node.key" short/node.key
echo 'cluster: { node_id: 2, tls_dir: short }' >short.yaml
rivven-node cert renew --config short.yaml --ca-key authority/ca.key --days 1
install -o 1000 -m 644 short/node.pem "$own/short.pem"
mv "$own/short.pem" "$own/node.pem"
is_renewed() { [ "$(expiry)" -gt "$before" ]; }
retry is_renewed
[ "$(process_of rivven-1 rivven)" = "$process" ]
healthy"#;
/// Founds a cluster with the released manifest, whose file and `ConfigMap` have retired settings.
const INSTALL_RELEASED: &str = r#"
kubectl delete statefulset,pvc,configmap --all --cascade=foreground
kubectl create configmap rivven-founded --from-literal RIVVEN_CLUSTER__RAFT__FOUND=never
kubectl apply -f released.yaml
found
kubectl rollout status statefulset/rivven --timeout 90s
kv put place kept
healthy"#;
/// Writes two records, of which a group reads one.
const WRITE_RECORDS: &str = r#"
kubectl exec rivven-0 -- rivven-node topic create orders --partitions 1
echo pizza | as_client produce orders
[ "$(as_client consume orders --group billing --exit)" = pizza ]
echo soup | as_client produce orders"#;
/// Reads them with the certificate from before the restore.
const READ_RECORDS: &str = r#"
healthy
retry as_client consume orders --group probe --exit
[ "$(as_client consume orders --exit | xargs)" = 'pizza soup' ]
[ "$(as_client consume orders --group billing --exit)" = soup ]
kubectl exec rivven-0 -- rivven-node topic delete orders"#;
/// Starts a rollout while the first pod cannot be scheduled. No other pod may be stopped until it runs again.
const ROLLOUT: &str = r#"
others() { kubectl get pods rivven-1 rivven-2 -o jsonpath='{..metadata.uid} {..deletionTimestamp}'; }
before=$(others)
kubectl cordon machine
kubectl delete pod rivven-0
kubectl rollout restart statefulset rivven
timeout 60 sh -c 'until kubectl get events | grep "the rollout waits"; do sleep 0.2; done'
[ "$(others)" = "$before" ]
kv put rollout waits
kubectl uncordon machine
healthy
[ "$(others)" != "$before" ]"#;
/// Recovers the last pod, and starts the others with their old volumes. They serve nobody until those are deleted.
const OLD_MAJORITY: &str = r#"
stop
kubectl patch statefulset rivven --patch-file docs/kubernetes/idle.yaml
kubectl scale statefulset rivven --replicas 3
kubectl rollout status statefulset/rivven
kubectl exec rivven-2 -- rivven-node recover --config /etc/rivven/rivven.yaml --yes-data-may-be-lost
stop
kubectl apply -f docs/kubernetes/rivven.yaml
for pod in rivven-0 rivven-1; do
    timeout 60 sh -c "until kubectl exec $pod -- rivven-node status | grep 'this is the old one'; do sleep 0.2; done"
done
kubectl wait --for=condition=Ready pod/rivven-2 --timeout 60s
kubectl wait --for=condition=Ready=false pod/rivven-0 pod/rivven-1 --timeout 60s
kv put side recovered
kubectl delete pvc data-rivven-0 data-rivven-1 --wait=false
kubectl delete pod rivven-0 rivven-1
healthy
[ "$(kv get side)" = recovered ]"#;
/// Starts a fourth pod without `member add`.
const UNNAMED: &str = r#"
kubectl scale statefulset rivven --replicas 4
timeout 60 sh -c "until kubectl exec rivven-3 -- rivven-node status | grep 'member add 4'; do sleep 0.2; done"
kubectl wait --for=condition=Ready=false pod/rivven-3 --timeout 0s"#;
/// Commands of the page that add two nodes.
const ADD_NODES: &str = "kubectl exec rivven-0 -- rivven-node member add 4`, `\
                         kubectl exec rivven-0 -- rivven-node member add 5`, `\
                         kubectl scale statefulset rivven --replicas 5";
/// Replaces the volume of a founder. Waits for the new pod itself, because the status of the StatefulSet may lag.
const LOSE_VOLUME: &str = "
kubectl delete pvc data-rivven-1 --wait=false
kubectl delete pod rivven-1
retry kubectl get pod rivven-1
kubectl wait --for=condition=Ready pod/rivven-1 --timeout 60s
write_with 5 replaced";
/// Reads each key of `write_with` from each pod.
const READ_ALL: &str = r#"
for pod in rivven-0 rivven-1 rivven-2 rivven-3 rivven-4; do
    choose "$pod"
    for key in founded grown shrunk grown-again restarted replaced; do
        value=$(api "kv/$key?consistency=linearizable") || true
        echo "$pod: $key is $value"
        [ "$value" = kept ]
    done
done"#;
/// Stops all pods. Every pod since `cert_manager.sh` must have run without a restart, and ended with status 0 within
/// its grace period: 2 by scaling down, 5 by the rollout, 1 with its volume, and 5 here.
const STOP_ALL: &str = r#"
stop
all_recorded() { [ "$(wc -l <logs/exits)" -ge 13 ]; }
retry all_recorded
cat logs/exits
[ "$(grep --count --invert-match ': 0 0 0 0$' logs/exits)" = 0 ]"#;
/// Steps after the start of the machine.
const STEPS: &[Step] = &[
    Page("install", &[]),
    Page("first status", &["HEALTHY"]),
    Page("certificates of clients", &[]),
    Page("log of the renewal", &["the certificate is valid"]),
    Script(
        "write a key",
        "ln -s authority/client-billing client; kv put place kept",
    ),
    Script("the pods are closed", CLOSED),
    Script("a certificate is renewed", RENEWAL),
    Script("forward a port", PORT_FORWARD),
    Script("rollout while a pod is down", ROLLOUT),
    Script("write records", WRITE_RECORDS),
    Page("back up", &[]),
    Page("lose everything", &[]),
    Script(
        "the pods found no other cluster",
        "kubectl wait --for=condition=Ready=false pod/rivven-0 --timeout 0s",
    ),
    Page("restore", &["has restarted with the restored data"]),
    Script("keys, records and offsets are restored", READ_RECORDS),
    Script(
        "lose the quorum",
        "kubectl delete pvc data-rivven-0 data-rivven-1 --wait=false; kubectl delete pod rivven-0 rivven-1",
    ),
    Page("plan the recovery", &["survivor  node 3", "valid again"]),
    Page("recover", &["node 3 is the only voter"]),
    Script("the key is recovered", "healthy"),
    Script("an old majority returns", OLD_MAJORITY),
    Script("a pod that nobody has named stays out", UNNAMED),
    Inline(ADD_NODES),
    Script("five pods are healthy", "healthy"),
    Inline("kubectl delete pvc data-rivven-2 --wait=false`, `kubectl delete pod rivven-2"),
    Script("the volume is replaced", "healthy"),
    Script("install the released manifest", INSTALL_RELEASED),
    Script(
        "upgrade the manifest",
        "kubectl apply -f docs/kubernetes/rivven.yaml; healthy",
    ),
    Script("the upgraded pods are closed", CLOSED),
    // The next cluster has zones.
    Script(
        "delete the cluster",
        "kubectl delete statefulset,pvc,configmap,secret --all --cascade=foreground",
    ),
    Script("install as with cert-manager", include_str!("cert_manager.sh")),
    Script("three pods found a cluster", "found; write_with 3 founded"),
    Inline(ADD_NODES),
    Script("two pods join", "write_with 5 grown"),
    Inline("kubectl scale statefulset rivven --replicas 3"),
    Script(
        "the last pods stop",
        "kubectl wait --for=delete pod/rivven-3 pod/rivven-4 --timeout 60s; write_with 3 shrunk",
    ),
    Inline("kubectl scale statefulset rivven --replicas 5"),
    Script("the last pods return", "write_with 5 grown-again"),
    Inline("kubectl rollout restart statefulset rivven"),
    Script(
        "five pods restart",
        "kubectl rollout status statefulset/rivven --timeout 150s; write_with 5 restarted",
    ),
    Script("a founder loses its volume", LOSE_VOLUME),
    Script("every pod has every key", READ_ALL),
    Script("every pod has ended cleanly", STOP_ALL),
];
/// State of the cluster, for failure reports.
const REPORT: &str = "
kubectl get events
kubectl get pods --output wide
kubectl logs --prefix --all-containers --selector app.kubernetes.io/name=rivven
tail -n 15 logs/*";

/// Settings of the test.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Args {
    /// Fail if the programs of Kubernetes cannot be installed, instead of skipping the test.
    #[arg(long)]
    require: bool,
    /// Path of the `rivven-node` program, such as a static one from `cargo xtask dist`. Default: build it, and add the
    /// libraries that it needs to the image.
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
}

impl Args {
    /// Settings of a test of `binary` that is never skipped.
    pub(crate) const fn required(binary: PathBuf) -> Self {
        Self {
            require: true,
            binary: Some(binary),
        }
    }
}

/// Runs the test. It needs root, curl, micromamba and apt-get.
pub(crate) fn main(root: &Path, args: &Args) -> Result<()> {
    let tools = match timed("tools", || tools::install(root)) {
        Ok(tools) => tools,
        Err(error) if !args.require => {
            println!("skipped: {error:#}");
            return Ok(());
        }
        Err(error) => return Err(error),
    };
    let program = match &args.binary {
        Some(program) => std::path::absolute(program)?,
        None => program::build(root, "rivven-node", None)?,
    };
    let machine = Machine::start(include_str!("machine.sh"), &tools, &program)?;
    let result = run(&machine, root, &program);
    if result.is_err() {
        let report = machine.run(REPORT, &[]);
        println!("{}", report.unwrap_or_else(|error| format!("{error:#}")));
    }
    result
}

fn run(machine: &Machine, root: &Path, program: &Path) -> Result<()> {
    let docs = root.join("docs");
    let name = format!("rivven-node-linux-{}", architecture());
    let arguments = [program, Path::new(&name), &docs.join("kubernetes/Dockerfile")];
    timed("image", || machine.run(include_str!("image.sh"), &arguments))?;
    timed("machine", || machine.run(READY, &[]))?;
    machine.run("ln -s \"$1\" docs", &[&docs])?;
    machine.run(RELEASED, &[root])?;
    let page = fs::read_to_string(root.join(PAGE))?;
    let runs_here = |block: &&str| !ELSEWHERE.iter().any(|command| block.contains(command));
    let blocks = steps::blocks(&page, "text").filter(runs_here);
    steps::run(machine, (&page, blocks), include_str!("prelude.sh"), STEPS)
}

/// Name of this machine's architecture in container images.
fn architecture() -> &'static str {
    match env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}
