//! Services of another program in the status, the backups and the shutdown of its nodes.

mod outbox;

use std::{
    collections::BTreeMap,
    fs,
    future::pending,
    path::Path,
    sync::{
        Arc, Condvar, Mutex,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use anyhow::ensure;
use cluster_rig::Rig;
use rivven_admin::{AdminOptions, AdminService, AdminToken, TOKEN_BYTES};
use rivven_cluster::{
    Cluster, ClusterConfig, HealthState, Profile,
    offline::{self, RestoreMode, Signer},
    services::{
        BackupPart, Service, ServiceBudget, ServiceFinding, ServiceFuture, ServiceReport, ServiceSurvey,
    },
};
use tokio::{net::TcpListener, time::timeout};

use self::outbox::Outbox;
use crate::support::{LIMIT, program, said, until};

/// Starts a node for each list of services.
async fn start(services: Vec<Vec<Arc<dyn Service>>>) -> (Rig, Vec<Cluster>) {
    let mut rig = Rig::new(services.len().try_into().unwrap());
    rig.configure(|config| config.profile = Profile::Wan);
    let start_node = |config: ClusterConfig| {
        let own = services[usize::try_from(config.node_id).unwrap() - 1].iter();
        let builder = Cluster::builder(config);
        own.fold(builder, |builder, service| builder.service(service.clone()))
            .start()
    };
    let nodes = rig.start_all_with(start_node).await;
    (rig, nodes)
}

/// Output of `rivven-node` with `words`, for the admin API of `node`.
async fn ask(node: &Cluster, dir: &Path, words: &[&str]) -> String {
    let token_file = dir.join("token");
    let token = AdminToken::load_or_create(&token_file, AdminToken::from_random([7; TOKEN_BYTES])).unwrap();
    let options = AdminOptions {
        token,
        host_names: Vec::new(),
        metrics: None,
    };
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut command = program(words);
    command.args(["--admin", &listener.local_addr().unwrap().to_string()]);
    command.arg("--admin-token").arg(token_file);
    tokio::select! {
        () = AdminService::new(node.clone(), options).serve(listener, pending()) => panic!("the server has ended"),
        output = tokio::process::Command::from(command).output() => said(output.unwrap()).0,
    }
}

async fn save(node: &Cluster, file: &Path) -> BTreeMap<String, Option<u64>> {
    let mut backup = node.backup(LIMIT).await.unwrap();
    let mut bytes = Vec::new();
    while let Some(chunk) = backup.next().await.unwrap() {
        bytes.extend(chunk);
    }
    fs::write(file, bytes).unwrap();
    offline::verify_backup(file, Signer::Any).unwrap().services
}

/// Service that notices members on which it does not run.
struct Everywhere;

impl Service for Everywhere {
    fn name(&self) -> &str {
        "everywhere"
    }

    fn report(&self) -> ServiceReport {
        let mut report = ServiceReport::with_columns(["runs"]);
        report.rows.push(vec!["yes".into()]);
        report
    }

    fn judge(&self, survey: &ServiceSurvey) -> Vec<ServiceFinding> {
        let mut finding = ServiceFinding::new("not-everywhere", HealthState::Healthy, "a node lacks it")
            .with_remedy("deploy it");
        let lacking = survey.reports.iter().filter(|(_, report)| report.rows.is_empty());
        finding.nodes = lacking.map(|(node, _)| *node).collect();
        finding.command = Some("make deploy".into());
        vec![finding]
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_service_has_rows_findings_a_part_of_the_backup_a_hand_over_and_an_end() {
    let outbox = Arc::new(Outbox::default());
    let (rig, nodes) = start(vec![vec![Arc::new(Everywhere)], vec![outbox.clone()]]).await;
    let dir = rig.path();
    outbox
        .waiting
        .lock()
        .unwrap()
        .extend(["a", "b", "c"].map(String::from));

    // Node 1 does not run the outbox, and shows it all the same.
    let text = until("the status shows the services", async || {
        let text = ask(&nodes[0], dir, &["status"]).await;
        ensure!(
            text.contains("node 2: 3 mails wait [outbox-stuck, degraded]"),
            text
        );
        Ok(text.split_whitespace().collect::<Vec<_>>().join(" "))
    })
    .await;
    assert!(
        text.contains("SERVICE NODE QUEUE WAITING outbox 2 mail 3"),
        "{text}"
    );
    assert!(
        text.contains("[not-everywhere, note] a node lacks it; deploy it make deploy"),
        "{text}"
    );
    let json = ask(&nodes[0], dir, &["status", "-o", "json"]).await;
    let health: serde_json::Value = serde_json::from_str(&json).unwrap();
    assert_eq!(health["nodes"][1]["services"][0]["rows"][0][1], "3");
    let findings = health["findings"].as_array().unwrap();
    let judged = findings
        .iter()
        .find(|finding| finding["code"] == "not-everywhere");
    assert_eq!(judged.unwrap()["nodes"], serde_json::json!([2]));

    let file = dir.join("backup");
    let text = ask(
        &nodes[1],
        dir,
        &["backup", "save", "--only=keys", file.to_str().unwrap()],
    )
    .await;
    assert!(text.contains("service   outbox, 5 bytes"), "{text}");
    let target = Rig::new(1);
    offline::restore(target.config(1), &file, RestoreMode::NewCluster(Signer::Any))
        .await
        .unwrap();
    let restored = target.data_dir(1).join("services/outbox/restored/mails");
    assert_eq!(fs::read_to_string(restored).unwrap(), "a\nb\nc");

    let reduced = dir.join("reduced");
    let words = [
        "backup",
        "save",
        "--only=keys",
        reduced.to_str().unwrap(),
        "--without-states",
    ];
    let text = ask(&nodes[1], dir, &words).await;
    assert!(
        text.contains("outbox, 5 bytes") && text.contains("rivven-state is MISSING"),
        "{text}"
    );

    let again = nodes[1].add_service(Arc::new(Outbox::default()));
    assert_eq!(again.unwrap_err().code(), "service-invalid");
    let warnings = nodes[1].shutdown().await.warnings;
    assert!(
        warnings.contains(&"3 mails were not sent".to_owned()),
        "{warnings:?}"
    );
    assert!(outbox.waiting.lock().unwrap().is_empty());
    assert_eq!(Arc::strong_count(&outbox), 1);
    nodes[0].shutdown().await;
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    None,
    Panics,
    Blocks,
    Floods,
}

/// Service whose methods all have a fault.
struct Faulty {
    name: String,
    fault: Arc<(Mutex<Fault>, Condvar)>,
    /// Number of threads that it blocks.
    blocked: Arc<AtomicUsize>,
}

impl Faulty {
    fn new(name: &str, fault: Fault) -> Arc<Self> {
        Arc::new(Self {
            name: name.to_owned(),
            fault: Arc::new((Mutex::new(fault), Condvar::new())),
            blocked: Arc::default(),
        })
    }

    fn set(&self, fault: Fault) {
        *self.fault.0.lock().unwrap() = fault;
        self.fault.1.notify_all();
    }

    /// Panics or blocks. Returns whether the method is to flood.
    fn enter(&self) -> bool {
        let (fault, changed) = &*self.fault;
        self.blocked.fetch_add(1, Ordering::SeqCst);
        let fault = *changed
            .wait_while(fault.lock().unwrap(), |fault| *fault == Fault::Blocks)
            .unwrap();
        self.blocked.fetch_sub(1, Ordering::SeqCst);
        assert!(fault != Fault::Panics, "out of order");
        fault == Fault::Floods
    }
}

impl Service for Faulty {
    fn name(&self) -> &str {
        &self.name
    }

    fn budget(&self) -> ServiceBudget {
        let mut budget = ServiceBudget::default();
        budget.stop_time = Duration::from_secs(1);
        budget.backup_time = Duration::from_secs(3);
        budget.backup_bytes = 1 << 20;
        budget
    }

    fn report(&self) -> ServiceReport {
        let mut report = ServiceReport::with_columns(["text"]);
        if self.enter() {
            let finding = ServiceFinding::new("flood", HealthState::Healthy, "\u{1}".repeat(10_000));
            report.findings = vec![finding; 20];
            report.rows = vec![vec!["ä\u{1b}".repeat(200)]; 1_000];
        }
        report
    }

    fn judge(&self, _: &ServiceSurvey) -> Vec<ServiceFinding> {
        self.enter();
        Vec::new()
    }

    fn backup(&self, _: bool) -> ServiceFuture<'_, Result<Vec<BackupPart>, String>> {
        let pieces = if self.enter() { usize::MAX } else { 1 };
        let write =
            move |out: &mut dyn std::io::Write| (0..pieces).try_for_each(|_| out.write_all(&[7; 1_000]));
        Box::pin(async move { Ok(vec![BackupPart::new("data", write)]) })
    }

    fn hand_over(&self) -> ServiceFuture<'_, Vec<String>> {
        Box::pin(async { vec!["flood".to_owned(); if self.enter() { 10_000 } else { 0 }] })
    }

    fn close(&self) -> ServiceFuture<'_, ()> {
        Box::pin(async {
            self.enter();
        })
    }
}

/// Provokes and resolves `service-failed`.
#[tokio::test]
async fn services_that_panic_block_or_flood_stop_neither_status_nor_backup_nor_shutdown() {
    let faults = [
        ("panics", Fault::Panics),
        ("blocks", Fault::Blocks),
        ("floods", Fault::Floods),
    ];
    let faulty = faults.map(|(name, fault)| Faulty::new(name, fault));
    let mut services: Vec<Arc<dyn Service>> = vec![Arc::new(Outbox::default())];
    services.extend(faulty.iter().map(|service| service.clone() as Arc<dyn Service>));
    let (rig, nodes) = start(vec![Vec::new(), services]).await;
    let node = &nodes[1];

    until("the node names the services", async || {
        let health = node.health().await;
        let failed = health
            .findings
            .iter()
            .filter(|finding| finding.code == "service-failed");
        let text = String::from_iter(failed.map(|finding| finding.message.as_str()));
        for part in [
            "`report` of service panics panicked: out of order",
            "`judge` of service panics panicked",
            "`report` of service blocks has not returned within 5s",
            "`judge` of service blocks has not returned",
        ] {
            ensure!(text.contains(part), "{text}");
        }
        let tables = &health.nodes[1].services;
        ensure!(tables[0].name == "outbox" && tables[1].omitted_rows > 900);
        ensure!(!tables[1].rows[0][0].contains('\u{1b}'));
        Ok(())
    })
    .await;
    // The report is too large for a message, and the other node gets its core.
    let seen = nodes[0].health().await.nodes.remove(1);
    assert!(seen.answers && seen.version.is_some(), "{seen:?}");
    assert!(
        seen.problems
            .iter()
            .any(|problem| problem.message.contains("their rows are left out"))
    );
    node.kv().put("keys", "go on").await.unwrap();

    let file = rig.path().join("backup");
    let lacking = [
        ("blocks", None),
        ("floods", None),
        ("outbox", Some(0)),
        ("panics", None),
    ];
    for _ in 0..2 {
        assert_eq!(
            save(node, &file).await,
            lacking.map(|(name, bytes)| (name.to_owned(), bytes)).into()
        );
    }
    assert_eq!(
        faulty[1].blocked.load(Ordering::SeqCst),
        3,
        "one thread for each method"
    );

    faulty.iter().for_each(|service| service.set(Fault::None));
    assert_eq!(save(node, &file).await["floods"], Some(1_000));
    until("the problems end", async || {
        let health = node.health().await;
        ensure!(
            health
                .findings
                .iter()
                .all(|finding| finding.code != "service-failed"),
            health.summary
        );
        Ok(())
    })
    .await;

    for (service, (_, fault)) in faulty.iter().zip(faults) {
        service.set(fault);
    }
    let warnings = timeout(LIMIT, node.shutdown()).await.unwrap().warnings;
    let text = warnings.join("\n");
    for method in ["hand_over", "close"] {
        assert!(
            text.contains(&format!("`{method}` of service panics panicked")),
            "{text}"
        );
        assert!(
            text.contains(&format!("`{method}` of service blocks has not returned")),
            "{text}"
        );
    }
    assert!(
        warnings.len() < 50 && !text.contains("tasks did not end"),
        "{text}"
    );
    faulty[1].set(Fault::None);
    nodes[0].shutdown().await;
}
