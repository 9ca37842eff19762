//! Checks that the program has all that `rivven-node` has.

use std::{
    env, fs,
    os::unix::net::UnixDatagram,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::Duration,
};

use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use rivven_node::{
    Client, ClientConfig, ClusterConfig, PeerAddr, StateAccess as _,
    harness::{Harness, HarnessOptions, NodeProcess, until},
};
use tempfile::TempDir;

use crate::shop::{Add, Cart, Price, Visits};

/// Time limit of steps whose duration does not matter.
const LIMIT: Duration = Duration::from_secs(60);

const SHIPPED: &str = env!("CARGO_BIN_EXE_rivven-node");
const SECTION: &str = "shop:\n  price: 5\n  password: hunter2\n";

pub(crate) fn run_all() {
    commands_have_the_name_and_the_section_of_the_program();
    a_fault_of_the_program_ends_it_with_the_cause();
    the_shipped_unit_and_manifest_fit();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(Box::pin(the_program_serves_reloads_stops_and_is_restored()));
}

/// One node of the program, which does not run yet.
struct Site {
    harness: Harness,
    /// Holds the executable.
    _bin: TempDir,
}

impl Site {
    fn new(name: &str) -> Self {
        let bin = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let program = bin.path().join(name);
        let executable = env::current_exe().unwrap();
        if fs::hard_link(&executable, &program).is_err() {
            fs::copy(&executable, &program).unwrap();
        }
        let mut options = HarnessOptions::new(program);
        options.nodes = 1;
        let harness = Harness::prepare(options).unwrap();
        harness.set_sections(1, SECTION).unwrap();
        let adjust = |config: &mut ClusterConfig| {
            config.partitioning.replication_factor = 1;
            Ok(())
        };
        harness.configure(1, adjust).unwrap();
        Self { harness, _bin: bin }
    }

    fn node(&self) -> &NodeProcess {
        self.harness.node(1).unwrap()
    }

    fn config(&self) -> PathBuf {
        self.node().spec().config.clone()
    }

    /// Command line of `program`, in which `CONFIG` and `DATA` stand for those of the node.
    fn command_of(&self, program: &Path, words: &str) -> Command {
        let spec = self.node().spec();
        let mut command = Command::new(program);
        for word in words.split(' ') {
            match word {
                "CONFIG" => command.arg(&spec.config),
                "DATA" => command.arg(&spec.data_dir),
                word => command.arg(word),
            };
        }
        command.current_dir(self.harness.dir()).stdin(Stdio::null());
        command
            .env("RIVVEN_CONTEXTS", "/dev/null")
            .env_remove("RIVVEN_LOG");
        command
    }

    fn command(&self, words: &str) -> Command {
        self.command_of(self.harness.binary(), words)
    }

    fn address(&self) -> PeerAddr {
        let (config, _) = rivven_node::configuration::Sections::split_file(&self.config()).unwrap();
        config.bind_address.into()
    }

    async fn start(&mut self) -> Client {
        self.harness.start_all().unwrap();
        let ready = self.harness.wait_ready(&[1], LIMIT).await;
        ready.unwrap_or_else(|error| panic!("{error:#}\n{}", self.harness.log_tails()));
        let config = ClientConfig::new(self.harness.dir().join("tls/client-app"), [self.address()]);
        Box::pin(Client::connect(config)).await.unwrap()
    }

    async fn logged(&self, text: &str) {
        let node = self.node();
        let has_it = || async {
            let log = node.log_text().unwrap();
            if log.contains(text) { Ok(()) } else { Err(log) }
        };
        until(text, LIMIT, has_it).await.unwrap();
    }
}

/// All output of a command that must end with the code `exit`.
#[track_caller]
fn says(command: &mut Command, exit: i32) -> String {
    let output = command.output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert_eq!(output.status.code(), Some(exit), "{command:?}: {text}");
    text
}

#[track_caller]
fn assert_has(text: &str, parts: &[&str]) {
    assert!(
        parts.iter().all(|part| text.contains(part)),
        "not all of {parts:?} are in: {text}"
    );
}

fn send(pid: u32, signal: Signal) {
    kill(Pid::from_raw(pid.try_into().unwrap()), signal).unwrap();
}

fn commands_have_the_name_and_the_section_of_the_program() {
    let site = Site::new("shop");
    let help = says(&mut site.command("status --help"), 0);
    assert_has(&help, &["Usage: shop status", "  shop status --watch"]);
    assert!(!help.contains("rivven-node"), "{help}");
    assert_has(&says(&mut site.command("--version"), 0), &["shop (rivven-node "]);

    for words in ["config check CONFIG", "run --config CONFIG --print-config"] {
        let text = says(&mut site.command(words), 0);
        assert!(text.contains("`shop`") && !text.contains("hunter2"), "{text}");
        let text = says(&mut site.command_of(Path::new(SHIPPED), words), 2);
        assert_has(&text, &["error[config-unknown-key]", "`shop`"]);
    }
    let text = says(
        site.command("config check CONFIG").env("RIVVEN_SHOP__PRICE", "x"),
        2,
    );
    assert_has(
        &text,
        &["error[config-wrong-type]", "`shop.price`", "RIVVEN_SHOP__PRICE"],
    );

    // The nodes of the demo have no section.
    assert_has(
        &says(&mut site.command("run --dev --print-config"), 2),
        &["error[config-missing-key]"],
    );
    says(&mut site.command("run --dev --bare --print-config"), 0);
}

fn a_fault_of_the_program_ends_it_with_the_cause() {
    let site = Site::new("shop");
    for (from, to, exit, code, cause) in [
        ("price", "prize", 2, "config-unknown-key", "config.yaml:"),
        ("shop", "shpo", 2, "config-unknown-key", "did you mean `shop`?"),
        ("hunter2", "entities", 2, "service-invalid", "\"carts\""),
        ("hunter2", "add", 2, "service-invalid", "carts.add"),
        ("hunter2", "call", 2, "service-invalid", "shop.price"),
        ("hunter2", "job", 2, "service-invalid", "singleton \"my job\""),
        ("hunter2", "state", 2, "service-invalid", "\"Visits\""),
        ("hunter2", "refuse", 1, "setup-failed", "the till is locked"),
        ("hunter2", "panic", 1, "setup-failed", "the till is broken"),
        (
            "hunter2",
            "unreachable",
            1,
            "setup-failed",
            "the bank does not answer",
        ),
        ("hunter2", "fail", 1, "node-failed", "the till is empty"),
    ] {
        site.harness.set_sections(1, &SECTION.replace(from, to)).unwrap();
        let text = says(&mut site.command("run --config CONFIG"), exit);
        let (_, message) = text
            .split_once(&format!("error[{code}]"))
            .unwrap_or_else(|| panic!("{text}"));
        assert_has(message, &[cause]);
        let files = fs::read_dir(&site.node().spec().data_dir).map_or(0, Iterator::count);
        if exit == 2 {
            says(&mut site.command("config check CONFIG"), 2);
        }
        assert_eq!(files > 0, code == "node-failed", "{to}");
    }
}

/// Runs the command lines of both files, with the program installed in place of the shipped one.
fn the_shipped_unit_and_manifest_fit() {
    let site = Site::new("rivven-node");
    let docs = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs");
    let manifest = fs::read_to_string(docs.join("kubernetes/rivven.yaml")).unwrap();
    let lists = manifest
        .lines()
        .filter_map(|line| line.trim().strip_prefix("args: ["));
    let lines = Vec::from_iter(lists.map(|list| list.replace([',', ']'], "")));
    let line_of = |command: &str| {
        let line = lines.iter().find(|line| line.starts_with(command)).unwrap();
        let line = line.replace("/etc/rivven/rivven.yaml", "CONFIG");
        line.replace("/etc/rivven-ca/tls.key", "tls/ca.key")
    };
    says(&mut site.command(&line_of("cert renew")), 0);
    says(
        &mut site.command_of(Path::new(SHIPPED), &line_of("cert renew")),
        0,
    );
    says(site.command(&line_of("run")).arg("--print-config"), 0);

    let unit = fs::read_to_string(docs.join("systemd/rivven-node.service")).unwrap();
    let mut lines = unit.lines();
    let line = lines.find_map(|line| line.strip_prefix("ExecStart=/usr/local/bin/rivven-node "));
    let line = line.unwrap().replace("/etc/rivven/node.yaml", "CONFIG");
    let line = line.replace("/etc/rivven/tls", "tls/node-1");
    let line = line.replace("/var/lib/rivven", "DATA");
    let socket = site.harness.dir().join("notify");
    let manager = UnixDatagram::bind(&socket).unwrap();
    manager.set_read_timeout(Some(LIMIT)).unwrap();
    let notified = |prefix: &str| {
        let mut message = [0; 1_024];
        while !message.starts_with(prefix.as_bytes()) {
            manager.recv(&mut message).unwrap();
        }
    };
    // The open input ends the node if this check fails.
    let mut command = site.command(&format!("{line} --end-with-stdin"));
    command.env("NOTIFY_SOCKET", &socket).env("RIVVEN_LOG", "error");
    let mut node = command.stdin(Stdio::piped()).spawn().unwrap();
    let _input = node.stdin.take();
    notified("READY=1");
    notified("WATCHDOG=1");
    send(node.id(), Signal::SIGTERM);
    notified("STOPPING=1");
    assert!(node.wait().unwrap().success());
}

async fn the_program_serves_reloads_stops_and_is_restored() {
    let mut site = Site::new("shop");
    says(&mut site.command("cert issue --ca tls --client app"), 0);
    let client = site.start().await;
    assert_eq!(
        client.any_node().with_timeout(LIMIT).call(&Price).await.unwrap(),
        5
    );
    assert_eq!(add_and_visit(&client).await, (1, 1));
    site.logged("the shop sends its invoices").await;
    let (_, metrics) = site.node().health().text("/metrics").await.unwrap();
    assert_has(&metrics, &["rivven_"]);
    let lock = format!(
        "lock door --server {} --tls-dir tls/client-app -- echo held",
        site.address()
    );
    assert_has(&says(&mut site.command(&lock), 0), &["held"]);

    site.harness.set_sections(1, &SECTION.replace('5', "6")).unwrap();
    send(site.node().pid().unwrap(), Signal::SIGHUP);
    site.logged("settings=\"shop\"").await;

    says(&mut site.command("cert issue --ca tls --operator ann"), 0);
    let save = format!(
        "backup save saved --server {} --tls-dir tls/operator-ann",
        site.address()
    );
    says(&mut site.command(&save), 0);
    client.shutdown().await;
    site.harness.stop_all().await.unwrap();
    site.logged("the shop has closed its door").await;
    assert_has(&says(&mut site.command("check --data-dir DATA"), 0), &["visits"]);

    site.harness.wipe(1).unwrap();
    let restore = "backup restore saved --ca tls --keep-certificates --config CONFIG";
    let plan = says(&mut site.command(restore), 0);
    assert!(
        plan.contains("1 entity") && !plan.contains("topic elect"),
        "{plan}"
    );
    let client = site.start().await;
    assert_eq!(
        client.any_node().with_timeout(LIMIT).call(&Price).await.unwrap(),
        6
    );
    assert_eq!(add_and_visit(&client).await, (2, 2));
}

/// Changes an entity and a state, and returns their counts.
async fn add_and_visit(client: &Client) -> (u64, u64) {
    let cart = client.entity::<Cart>("ann").with_timeout(LIMIT);
    let visits = client.state::<Visits>("visits").unwrap().with_timeout(LIMIT);
    let items = cart.call(&Add).await.unwrap();
    (items, visits.propose(1).await.unwrap().answer)
}
