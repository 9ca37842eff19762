//! Tables of the checks.

use self::{
    Mode::{Bench, Lint, Optimised, Plain, Sweep},
    Queue::{Background, Drills, Foreground},
};
use crate::publishing;
use xtask_support::program::SWEEP;

/// Name of a step, and the arguments of cargo, separated by spaces.
type Row = (&'static str, &'static str);

/// Name of a part, which should take at most 25 minutes on two cores; how its steps run; the part of another queue that
/// it waits for; and the tables of its steps. A part that is listed twice has steps in two queues.
type Part = (
    &'static str,
    Mode,
    Option<&'static str>,
    &'static [&'static [Row]],
);

/// Checks of every change. All commands of the README are included word for word.
#[rustfmt::skip]
const EVERY_CHANGE: &[(Queue, Part)] = &[
    (Foreground, ("build", Plain, None, &[BUILD])),
    (Foreground, ("tests", Plain, None, &[FIRST_TIER, COMPONENT_TESTS, CLUSTER_TESTS])),
    (Foreground, ("programs", Plain, None, &[PROGRAMS])),
    (Foreground, ("hosts", Plain, None, &[HOSTS])),
    (Drills, ("hosts", Plain, Some("programs"), &[DRILLS])),
    (Background, ("lints", Lint, None, &[LINTS])),
    (Background, ("build", Plain, None, &[PACKAGES])),
    (Background, ("simulations", Plain, Some("build"), &[SIMULATED_TESTS, SIMULATIONS])),
];

/// Additional checks of `--long`. The foreground begins with parts that need no optimised build. Those that mostly
/// compile come late, because they leave nothing to the background.
#[rustfmt::skip]
const LONG: &[(Queue, Part)] = &[
    (Foreground, ("all-mistakes", Plain, None, &[&[ALL_MISTAKES]])),
    (Foreground, ("long-census", Plain, None, &[&[LONG_CENSUS]])),
    (Foreground, ("peers", Plain, None, &[PEERS])),
    (Foreground, ("nemesis-3", Plain, Some("optimised"), &[&[NEMESIS_3]])),
    (Foreground, ("nemesis-5", Plain, Some("optimised"), &[&[NEMESIS_5]])),
    (Foreground, ("nemesis-states", Plain, None, &[&[NEMESIS_STATES]])),
    (Foreground, ("nemesis-records", Plain, Some("optimised"), &[&[NEMESIS_RECORDS]])),
    (Foreground, ("nemesis-entities", Plain, None, &[&[NEMESIS_ENTITIES]])),
    (Foreground, ("deploys", Plain, None, &[DEPLOYS])),
    (Foreground, ("backups", Plain, None, &[BACKUPS])),
    (Foreground, ("first-year", Plain, None, &[&[FIRST_YEAR]])),
    (Foreground, ("exhaustion", Plain, None, &[&[EXHAUSTION]])),
    (Foreground, ("file-systems", Plain, None, &[&[FILE_SYSTEMS]])),
    (Foreground, ("sweeps", Sweep, Some("optimised"), &[FIRST_TIER])),
    (Foreground, ("sweeps-of-components", Sweep, Some("optimised"), &[COMPONENT_TESTS])),
    (Foreground, ("sweeps-of-clusters", Sweep, Some("optimised"), &[CLUSTER_TESTS])),
    (Foreground, ("benchmarks", Bench, Some("optimised"), &[BENCHMARKS])),
    (Foreground, ("arm", Plain, None, &[&[ARM]])),
    (Foreground, ("installs", Plain, None, &[INSTALLS])),
    (Foreground, ("upgrades", Plain, None, &[UPGRADES])),
    // It judges which node is slow, so it waits until the background has left the cores alone.
    (Foreground, ("under-load", Plain, Some("other-systems"), &[UNDER_LOAD])),
    // It takes over two hours, and its nemesis has time limits, so it waits for the background too.
    (Foreground, ("soak", Plain, Some("other-systems"), &[&[SOAK]])),
    (Foreground, ("wine", Plain, Some("other-systems"), &[&[WINE]])),
    (Background, ("optimised", Optimised, None, &[&[OPTIMISED]])),
    (Background, ("seeds", Plain, None, &[SEEDS])),
    (Background, ("sick-seeds", Plain, None, &[SICK_SEEDS])),
    (Background, ("sweeps-of-simulations", Sweep, None, &[SIMULATED_TESTS])),
    (Background, ("operator-seeds", Plain, None, &[&[DEFECTS, OPERATOR_SEEDS, EXHAUSTION_SEEDS]])),
    (Background, ("transaction-time", Plain, None, &[&[TRANSACTION_TIME]])),
    (Background, ("fuzz", Plain, None, &[&[FUZZ]])),
    (Background, ("other-systems", Plain, None, &[MACOS_WINDOWS])),
];

#[rustfmt::skip]
const BUILD: &[Row] = &[
    ("format", "fmt --all --check"),
    ("tidy", "xtask tidy"),
    // One build of both tiers keeps all cores busy.
    ("build-tests", "test --workspace --no-run --lib --bins --test *"),
];

/// Checks of what is shipped. Each uses one core, so they would leave the other one idle in the foreground.
#[rustfmt::skip]
const PACKAGES: &[Row] = &[
    ("python", "xtask python --require"),
    ("manifests", "xtask manifests --require"),
    ("cross", "xtask cross"),
    ("licences", "xtask licences"),
    ("site", "xtask site"),
    ("package", publishing::PACKAGE),
];

#[rustfmt::skip]
const LINTS: &[Row] = &[
    ("clippy", "clippy --workspace --all-targets --features=kafka,bare,telemetry -- --deny warnings"),
    // `--all-targets` leaves out the integration tests of the second tier.
    ("clippy-tests", "clippy --workspace --test * --features=kafka,bare,telemetry -- --deny warnings"),
    // With the features of the steps before, it finds the dependencies checked already.
    ("docs", "doc --workspace --no-deps --features=kafka,bare,telemetry"),
    ("swim-no-std", "check -p rivven-swim --no-default-features"),
    ("hashring-no-std", "check -p rivven-hashring --no-default-features"),
    ("admin-no-streams", "check -p rivven-admin"),
    ("raft-no-signatures", "check -p rivven-raft --no-default-features"),
    ("cluster-alone", "clippy -p rivven-cluster -- --deny warnings"),
    ("swim-no-tls", "check -p rivven-swim"),
    ("porcupine-format", "fmt --manifest-path xtask/porcupine/Cargo.toml --check"),
    ("hiqlite-format", "fmt --manifest-path xtask/hiqlite/Cargo.toml --check"),
    ("libfuzzer-format", "fmt --manifest-path xtask/libfuzzer/Cargo.toml --check"),
    ("porcupine-test", "test --manifest-path xtask/porcupine/Cargo.toml --target-dir target/porcupine"),
    ("porcupine-clippy", "clippy --manifest-path xtask/porcupine/Cargo.toml -- --deny warnings"),
];

const FIRST_TIER: &[Row] = &[("test", "test --workspace")];

/// Second tier, whose targets have `test = false`: the tests of single components.
#[rustfmt::skip]
const COMPONENT_TESTS: &[Row] = &[
    ("test-transport", "unit rivven-transport"),
    ("test-store", "test --workspace --test store"),
    ("test-raft", "unit rivven-raft"),
    ("test-raft-groups", "test --workspace --test group --test backup_memory --test snapshot_memory"),
    ("test-swim", "unit rivven-swim"),
    ("test-partition", "unit rivven-partition"),
    ("test-log", "unit rivven-log"),
    ("test-group", "unit rivven-group"),
    ("test-state", "unit rivven-state"),
    ("test-released", "test --workspace --test released"),
    ("test-xtask", "test --workspace --bin xtask --bin xtask-bench --bin xtask-checks --bin xtask-fuzz --bin xtask-reference --bin xtask-scenarios"),
    ("test-scenarios", "unit xtask-scenarios"),
    ("test-xtask-support", "unit xtask-support"),
];

/// Second tier: the tests of whole clusters.
#[rustfmt::skip]
const CLUSTER_TESTS: &[Row] = &[
    ("test-problems", "test --workspace --test problems"),
    ("test-cluster", "test --workspace --test cluster"),
    ("test-streams", "test --workspace --test streams --test groups --test consumers --test states --test foundings"),
    ("test-admin", "test --workspace --test api --test embedded --test admission"),
    ("test-node", "test --workspace --test node --test program"),
];

/// Second tier: the tests that run in `rivven-sim`.
const SIMULATED_TESTS: &[Row] = &[(
    "test-world",
    "test --workspace --test programs --test world --test unfit_nodes --test own_state --test supervision",
)];

#[rustfmt::skip]
const PROGRAMS: &[Row] = &[
    ("demo", "run -- demo"),
    ("example-hello", "run --example hello"),
    ("example-embed", "run --example embed"),
    ("example-embed-again", "run --example embed"),
    ("example-carts", "run --example carts"),
    ("example-counter", "run --example counter"),
    ("example-broker", "run --example broker"),
    ("example-service", "run --example service -- run --dev --print-config"),
    ("example-chat", "run --example chat"),
    ("example-sales", "run --example sales"),
    ("example-ledger", "run --example ledger"),
    ("example-ledger-again", "run --example ledger"),
    ("example-jobs", "run --example jobs"),
    ("example-telemetry", "run --example telemetry --features telemetry"),
    ("example-python", "xtask python-example"),
    ("fuzz-corpus", "xtask fuzz --replay"),
];

#[rustfmt::skip]
const SIMULATIONS: &[Row] = &[
    ("sim", "xtask sim --seeds 0..4 --seconds 20"),
    ("sim-sick", "xtask sim --seeds 0..4 --seconds 20 --scenario sick"),
    ("sim-slow", "xtask sim --seeds 0..2 --seconds 20 --scenario slow"),
    ("sim-raft", "xtask sim --seeds 0..4 --seconds 20 --scenario raft"),
];

#[rustfmt::skip]
const HOSTS: &[Row] = &[
    ("cluster-test", "xtask cluster-test --require-hosts"),
    ("nemesis", "xtask cluster-test --require-hosts nemesis --nodes 5 --seed 1"),
    ("states", "xtask cluster-test --require-hosts states --seed 1 --duration 20"),
    ("records", "xtask cluster-test --require-hosts records --seed 1 --duration 20"),
    ("quota", "test --workspace --test node -- --ignored the_advice_works_under_a_quota a_read_only_mount"),
    ("exactly-once", "xtask cluster-test --require-hosts exactly-once --seed 1 --duration 10"),
    ("entities", "xtask cluster-test --require-hosts entities --seed 1 --duration 1"),
];

#[rustfmt::skip]
const DRILLS: &[Row] = &[
    ("mistakes", "xtask cluster-test --require-hosts mistakes --seed 1"),
    ("census", "xtask census"),
    ("tutorial", "xtask tutorial"),
    ("kubernetes", "xtask kubernetes --require"),
    ("systemd", "xtask systemd --require"),
];

#[rustfmt::skip]
const OPTIMISED: Row = ("build-optimised", "test --workspace --no-run --lib --bins --test *");

#[rustfmt::skip]
const SEEDS: &[Row] = &[
    ("seeds-cluster", "xtask sim --release --seeds 0..300"),
    ("seeds-kills", "xtask sim --release --seeds 0..200 --scenario kills"),
    ("seeds-raft", "xtask sim --release --seeds 0..300 --scenario raft"),
    ("seeds-scripts", "xtask sim --release --seeds 0..4 --scenario all"),
];

#[rustfmt::skip]
const SICK_SEEDS: &[Row] = &[
    ("seeds-stuck-replicas", "xtask sim --release --seeds 0..30 --scenario stuck-replicas"),
    ("seeds-sick", "xtask sim --release --seeds 0..200 --scenario sick"),
    ("seeds-sick-of-five", "xtask sim --release --seeds 0..50 --nodes 5 --scenario sick"),
    ("seeds-slow", "xtask sim --release --seeds 0..40 --scenario slow"),
    ("seeds-slow-of-five", "xtask sim --release --seeds 0..10 --nodes 5 --scenario slow"),
    ("seeds-sick-at-once", "xtask sim --release --seeds 0..100 --scenario sick-at-once"),
];

#[rustfmt::skip]
const UPGRADES: &[Row] = &[
    ("upgrade", "xtask cluster-test --require-hosts upgrade"),
    ("mixed-nemesis", "xtask cluster-test --require-hosts mixed-nemesis --nodes 5 --duration 180"),
    ("upgrade-records", "xtask cluster-test --require-hosts upgrade-records"),
];

#[rustfmt::skip]
const OPERATOR_SEEDS: Row = ("seeds-operator", "xtask sim --release --seeds 0..1150 --seconds 30 --scenario operator");
#[rustfmt::skip]
const EXHAUSTION_SEEDS: Row = ("seeds-exhaustion", "xtask sim --release --seeds 0..48 --scenario exhaustion");
#[rustfmt::skip]
const EXHAUSTION: Row = ("all-exhaustions", "xtask cluster-test --require-hosts exhaustion");
#[rustfmt::skip]
const FILE_SYSTEMS: Row = ("all-file-systems", "test --workspace --test node -- --ignored the_advice_works_on_every_file_system");
const LONG_CENSUS: Row = ("long-census", "xtask census --rounds 20");
const SOAK: Row = ("soak", "xtask cluster-test --require-hosts soak");
const FIRST_YEAR: Row = ("first-year", "xtask first-year");
const FUZZ: Row = ("fuzz", "xtask fuzz --seconds 30");
const DEFECTS: Row = ("defects", "xtask sim --defects");
const ALL_MISTAKES: Row = ("all-mistakes", "xtask cluster-test --require-hosts all-mistakes");

#[rustfmt::skip]
const NEMESIS_3: Row = ("nemesis-3", "xtask cluster-test --require-hosts nemesis --nodes 3 --duration 900 --release");
#[rustfmt::skip]
const NEMESIS_STATES: Row = ("nemesis-states", "xtask cluster-test --require-hosts states --duration 600");
#[rustfmt::skip]
const NEMESIS_RECORDS: Row = ("nemesis-records", "xtask cluster-test --require-hosts records --duration 600 --release");
#[rustfmt::skip]
const NEMESIS_ENTITIES: Row = ("nemesis-entities", "xtask cluster-test --require-hosts entities --duration 600");
#[rustfmt::skip]
const NEMESIS_5: Row = ("nemesis-5", "xtask cluster-test --require-hosts nemesis --nodes 5 --duration 900 --release");

const BACKUPS: &[Row] = &[
    ("backup-years", "xtask backups years --seeds 4"),
    ("backup-off-site", "xtask backups off-site"),
];

#[rustfmt::skip]
const DEPLOYS: &[Row] = &[
    // This program is also the nodes. Four unoptimised ones starve one another on two slow cores, and lose their leases.
    ("deploy", "run --quiet --profile dist --bin xtask-scenarios -- cluster-test deploy --nodes 4"),
    ("nemesis-shards", "xtask cluster-test --require-hosts shards --duration 300"),
];

#[rustfmt::skip]
const UNDER_LOAD: &[Row] = &[
    ("under-load-3", "xtask cluster-test --require-hosts under-load --release"),
    ("under-load-5", "xtask cluster-test --require-hosts under-load --nodes 5 --release"),
];

#[rustfmt::skip]
const PEERS: &[Row] = &[
    ("beside-etcd", "xtask cluster-test --require-hosts beside-etcd"),
    ("etcd-under-load", "xtask cluster-test --require-hosts etcd-under-load"),
    ("kafka-clients", "xtask cluster-test --require-hosts kafka-clients"),
    ("haproxy", "xtask cluster-test --require-hosts haproxy --duration 120"),
    ("monitoring", "xtask cluster-test --require-hosts monitoring"),
    ("hiqlite-clippy", "clippy --manifest-path xtask/hiqlite/Cargo.toml --target-dir target/hiqlite -- --deny warnings"),
    ("openapi", "xtask openapi --require"),
    ("generated-clients", "xtask generated-clients"),
    ("tooz", "xtask tooz"),
    ("browser", "xtask browser"),
];

const BENCHMARKS: &[Row] = &[
    ("bench-rpc", "rpc"),
    ("bench-raft", "raft"),
    ("bench-ring", "ring"),
    ("bench-plan", "plan"),
    ("bench-group", "group"),
    ("bench-entities", "entities"),
    ("bench-store", "store"),
    ("bench-log", "log"),
    ("bench-backup", "backup"),
    ("bench-state", "state"),
    ("bench-swim", "swim"),
    ("bench-width", "width"),
    ("bench-scale", "scale --openraft"),
];

const INSTALLS: &[Row] = &[
    ("providers", "xtask providers --require"),
    ("install", "xtask install"),
];

const TRANSACTION_TIME: Row = (
    "transaction-time",
    "run --release --package rivven-kv --example transaction_time",
);
const ARM: Row = ("arm", "xtask arm");
const WINE: Row = ("wine", "xtask wine");

const MACOS_WINDOWS: &[Row] = &[
    ("workflows", "xtask workflows"),
    ("macos-windows", "xtask macos-windows"),
];

/// Commands of `cargo xtask fix`.
pub(super) const REWRITES: [&str; 4] = [
    "xtask fix-packages",
    "clippy --workspace --all-targets --features=kafka,bare,telemetry --fix --allow-dirty --allow-staged",
    "clippy --workspace --test * --features=kafka,bare,telemetry --fix --allow-dirty --allow-staged",
    "fmt --all",
];

/// Queue of parts. All queues run at the same time, each one step after the other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Queue {
    /// Steps with nodes in real time, which mostly wait.
    Foreground,
    /// Steps that do an operator's work on machines of their own. They put little load on their nodes, so they can run
    /// beside the foreground.
    Drills,
    /// Builds and simulations, which have no time limits. They run at the lowest priority, and so get the processor
    /// time that the foreground leaves.
    Background,
}

impl Queue {
    pub(super) const ALL: [Self; 3] = [Foreground, Drills, Background];
}

/// How the steps of a part run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    Plain,
    /// In a target directory of their own, because cargo locks it.
    Lint,
    /// In the profile `sweep`.
    Optimised,
    /// Optimised, with all seeds and the ignored tests.
    Sweep,
    /// As a short run of the named benchmark, which shows that it works.
    Bench,
}

/// One command of the checks.
#[derive(Clone, Debug)]
pub(super) struct Step {
    pub(super) part: &'static str,
    pub(super) name: String,
    /// Arguments of cargo, separated by spaces.
    pub(super) command: String,
    pub(super) queue: Queue,
    pub(super) mode: Mode,
    /// Part of another queue that must have ended, if it is selected.
    pub(super) after: Option<&'static str>,
}

/// Steps of every change, and those of `--long` if it is set. Those of one queue are in their order.
pub(super) fn all(long: bool) -> Vec<Step> {
    let mut steps = Vec::new();
    for &(queue, (part, mode, after, tables)) in EVERY_CHANGE.iter().chain(if long { LONG } else { &[] }) {
        for (name, command) in tables.concat() {
            let (name, command) = match mode {
                Plain | Lint => (name.to_owned(), command.to_owned()),
                Optimised => (name.to_owned(), format!("{command} {SWEEP}")),
                Sweep => (
                    format!("sweep-{name}"),
                    format!("{command} {SWEEP} -- --include-ignored"),
                ),
                Bench => (
                    name.to_owned(),
                    format!("run --quiet {SWEEP} --bin xtask-bench -- bench {command} --quick"),
                ),
            };
            steps.push(Step {
                part,
                name,
                command,
                queue,
                mode,
                after,
            });
        }
    }
    steps
}

/// Whether a step of the second tier selects a target with the two words `selector`, such as `--test node`.
pub(crate) fn is_in_second_tier(selector: &str) -> bool {
    let mut rows = COMPONENT_TESTS.iter().chain(CLUSTER_TESTS).chain(SIMULATED_TESTS);
    rows.any(|(_, command)| format!("{command} ").contains(&format!("{selector} ")))
}
