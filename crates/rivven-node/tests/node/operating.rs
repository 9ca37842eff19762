//! Runs the commands of the operating guide in order.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a test that cannot go on fails"
)]

use std::{
    env, fs,
    os::unix::process::CommandExt as _,
    path::Path,
    process::Command,
    sync::{Mutex, PoisonError},
};

#[test]
fn the_example_with_three_nodes_works() {
    let shown = run("README.md", &["cert init", "node drain"]);
    for text in [
        "HEALTHY",
        "survives 1 more failure",
        "hello",
        "safe to stop",
        "DEGRADED",
    ] {
        assert!(shown.contains(text), "{text}: {shown}");
    }
}

#[test]
fn the_five_lines_of_the_readme_produce_and_consume() {
    let (_, rest) = include_str!("../../../../README.md")
        .split_once("```bash\n")
        .unwrap();
    let shown = execute(
        "README.md",
        &format!("{}kill %1; wait", rest.split_once("```").unwrap().0),
    );
    assert!(
        shown.contains("pizza\n") && shown.contains("group billing · 0 members · lag 0"),
        "{shown}"
    );
}

#[test]
fn the_commands_of_the_page_on_streams_work_in_order() {
    let shown = run("streams.md", &["produce", "group reset", "topic trim", "curl"]);
    for text in ["ann=pizza\n", "lag 3", r#"{"committed":1}"#] {
        assert!(shown.contains(text), "{text}: {shown}");
    }
    assert_eq!(shown.matches(r#""value":"soup""#).count(), 1, "{shown}");
}

#[test]
fn the_commands_of_the_pages_by_task_work_in_order() {
    let shown = run("scale.md", &["member list", "member remove"]);
    assert!(shown.contains("nothing was changed"), "{shown}");
    run("upgrade.md", &["feature list"]);
    run("monitor.md", &["/metrics"]);
    let shown = run("audit.md", &["settings set", "backup save"]);
    for entry in [
        r#""who":"operator/ann""#,
        r#""action":"key.put","object":"greeting""#,
        r#""action":"setting.change""#,
        r#""action":"backup.read""#,
    ] {
        assert!(shown.contains(entry), "{entry}: {shown}");
    }
    let shown = run("troubleshoot.md", &["rivven-node doctor", "rivven-node debug"]);
    assert!(shown.contains("nodes/1/report.json"), "{shown}");
    let shown = run("admin-api.md", &["curl"]);
    assert!(shown.contains("hello"), "{shown}");
}

#[test]
fn the_commands_of_the_pages_on_credentials_work_in_order() {
    run(
        "certificates.md",
        &[
            "cert init",
            "config check",
            "rivven-node join",
            "cert renew",
            "openssl",
        ],
    );
    run("revoke.md", &["gossip-keys rotate"]);
    let shown = run("secure.md", &["token revoke"]);
    assert!(
        shown.contains("key-not-granted") && shown.contains("wrong-token"),
        "{shown}"
    );
}

#[test]
fn the_commands_of_the_pages_on_backups_work_in_order() {
    let shown = run("back-up.md", &["backup save", "backup restore"]);
    for text in ["billing reads: soup", "greeting: hello"] {
        assert!(shown.contains(text), "{text}: {shown}");
    }
    let shown = run("back-up-keys.md", &["backup save", "backup verify"]);
    assert!(shown.contains("origin    proven"), "{shown}");
    let shown = run("data-directory.md", &["rivven-node check"]);
    assert!(shown.contains("the node can be started"), "{shown}");
    let shown = run("back-up-records.md", &["backup save", "backup restore"]);
    assert!(shown.contains("restored: pizza soup"), "{shown}");
    let shown = run("restore.md", &["backup restore"]);
    assert!(
        shown.contains("NEW cluster") && shown.contains("hello"),
        "{shown}"
    );
    assert!(shown.contains(r#""cause":"restored""#), "{shown}");
}

#[test]
fn the_commands_of_the_page_on_keys_work_in_order() {
    let shown = run("keys.md", &["kv put", "kv watch"]);
    let lines = [
        "waiting\n",
        "already taken\n",
        "1 put jobs/1 waiting\n",
        "put jobs/4 seen\n",
        "deleted 1 key\n",
        "token ",
        "10.0.0.7 leads with token ",
        "holds, shared",
        "10.0.0.8 leads with token ",
    ];
    for line in lines {
        assert!(shown.contains(line), "{line}: {shown}");
    }
}

#[test]
fn the_commands_of_the_page_on_other_machines_work_in_order() {
    let shown = run("remote.md", &["context set", "topic create"]);
    assert!(
        shown.contains("HEALTHY · leader node 1")
            && shown.contains("created orders")
            && shown.contains("all checked"),
        "{shown}"
    );
}

#[test]
fn the_fenced_write_of_the_manual_changes_its_key_only_under_the_lock() {
    let mut all = blocks("admin-api.md").into_iter();
    let recipe = all.find(|block| block.contains("locks/report")).unwrap();
    let (start, rest) = recipe.split_at(recipe.find("lease=$(").unwrap());
    let (write, stop) = rest.split_at(rest.find("kill -TERM").unwrap());
    let loses_lock = write.replace("post txn", "delete \"leases/$lease\"; post txn");
    let script = format!(
        r#"{start}
        echo "Authorization: Bearer $(cat dev-data/admin.token)" > header
        delete() {{ curl --fail --silent --header @header --request DELETE "http://127.0.0.1:9640/v1/$1"; }}
        show() {{ echo "$1: [$(curl --fail --silent --header @header http://127.0.0.1:9640/v1/kv/report)]"; }}
        other=$(post 'leases?ttl_ms=60000' | tr -dc 0-9)
        post "locks/report?lease=$other"
        {write}
        show held
        delete "leases/$other"
        {loses_lock}
        show lost
        {write}
        show free
        {stop}"#
    );
    let shown = execute("admin-api.md", &script);
    for line in [
        "held: []",
        "not written",
        "lost: []",
        "not confirmed",
        "free: [done]",
    ] {
        assert!(shown.contains(line), "{line}: {shown}");
    }
}

#[test]
fn the_grants_of_the_manual_cover_one_name_each() {
    let guide = include_str!("../../../../docs/operating/secure.md");
    let grant = |kind: &str| {
        let mut quoted = guide.split('`');
        let grant = quoted.find(|text| text.starts_with(&format!("--write rivven/{kind}/")));
        grant.unwrap().replace("NAME", "deploy")
    };
    let grants = ["locks", "elections", "topics", "groups"].map(grant).join(" ");
    let script = format!(
        r#"start_node
        rivven-node cert issue --ca certs --client few {grants}
        export RIVVEN_TLS_DIR=certs/client-few
        try() {{ if rivven-node "$@" 2> error; then echo "$NAME allowed"; else echo "$NAME $(cat error)"; fi; }}
        for NAME in deploy deploy-prod; do
            try lock $NAME -- true
            try election $NAME -- true
            try kv put rivven/topics/$NAME/ ""
            try kv put rivven/groups/$NAME/active ""
        done
        stop_node"#
    );
    let shown = execute("secure.md", &(practice_node() + &script));
    let counts =
        ["deploy allowed", "deploy-prod error[key-not-granted]"].map(|line| shown.matches(line).count());
    assert_eq!(counts, [4, 4], "{shown}");
}

/// Lock for the default ports, which all pages use.
pub(crate) static PORTS: Mutex<()> = Mutex::new(());

/// Shell blocks of a page, in order.
fn blocks(page: &str) -> Vec<String> {
    let pages = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/operating");
    let guide = fs::read_to_string(pages.join(page)).unwrap();
    let starts = guide.split("```sh\n").skip(1);
    starts
        .map(|rest| rest.split_once("```").expect("an open fence").0.to_owned())
        .collect()
}

/// Commands of a page, which must contain `expected`, after those that set up the practice node if it uses that.
fn commands(page: &str, expected: &[&str]) -> String {
    let mut shown = blocks(page);
    let all = shown.concat();
    assert!(expected.iter().all(|command| all.contains(command)));
    if all.contains("openssl ") && Command::new("openssl").arg("version").output().is_err() {
        eprintln!("skipped a part of {page}: there is no openssl here");
        shown.retain(|block| !block.contains("openssl "));
    }
    if all.contains("start_node") && !all.contains("start_node()") {
        shown.insert(0, practice_node());
    }
    shown.concat()
}

/// Commands that set up the practice node.
fn practice_node() -> String {
    let mut all = blocks("README.md").into_iter();
    let setup = all.find(|block| block.contains("start_node()"));
    setup.expect("the setup of the practice node")
}

/// Runs the commands of a page, which must contain `expected`, and returns their output.
fn run(page: &str, expected: &[&str]) -> String {
    execute(page, &commands(page, expected))
}

/// Runs `commands`, which come from `page`, and returns their output.
fn execute(page: &str, commands: &str) -> String {
    let _alone = PORTS.lock().unwrap_or_else(PoisonError::into_inner);
    let folder = tempfile::tempdir().unwrap();
    let programs = Path::new(env!("CARGO_BIN_EXE_rivven-node")).parent().unwrap();
    let path = format!("{}:{}", programs.display(), env::var("PATH").unwrap());
    let script = format!("set -eu\ntrap 'kill $(jobs -p) 2>/dev/null || true' EXIT\n{commands}");
    // Output goes to files: processes that a page leaves running would keep pipes open.
    let output = |name: &str| fs::File::create(folder.path().join(name)).unwrap();
    let mut run = Command::new("timeout")
        .args(["--signal=TERM", "60", "bash", "-c", &script])
        .env("PATH", path)
        .env("RIVVEN_CONTEXTS", folder.path().join("contexts.yaml"))
        .current_dir(folder.path())
        .stdout(output("shown"))
        .stderr(output("errors"))
        .process_group(0)
        .spawn()
        .unwrap();
    let status = run.wait().unwrap();
    let left = Command::new("kill")
        .args(["-KILL", "--", &format!("-{}", run.id())])
        .stderr(std::process::Stdio::null())
        .status();
    let shown = |name: &str| fs::read_to_string(folder.path().join(name)).unwrap();
    let stdout = shown("shown");
    let stderr = shown("errors");
    assert!(status.success(), "{stdout}\n{stderr}");
    assert!(
        !left.unwrap().success(),
        "{page} leaves processes behind: {stdout}"
    );
    stdout
}
