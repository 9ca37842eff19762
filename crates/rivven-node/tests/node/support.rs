//! The program, and clusters of it.

use std::{
    ffi::OsStr,
    path::Path,
    process::{Command, Output, Stdio},
    time::Duration,
};

use expect_test::expect_file;
use rivven_cluster::{Client, ClientConfig, ClusterConfig, PeerAddr};
use rivven_node::harness::{Harness, HarnessOptions, NodeProcess};
use rivven_transport::identity::dns_name;
use tokio::time::{Instant, sleep};

pub(crate) const BINARY: &str = env!("CARGO_BIN_EXE_rivven-node");
/// Time limit of steps whose duration does not matter.
pub(crate) const LIMIT: Duration = Duration::from_secs(60);

/// Command of the program, without input, saved contexts or settings of this process.
pub(crate) fn program<S: AsRef<OsStr>>(args: impl IntoIterator<Item = S>) -> Command {
    let mut command = Command::new(BINARY);
    command
        .args(args)
        .stdin(Stdio::null())
        .env("RIVVEN_CONTEXTS", "/dev/null")
        .env("RIVVEN_HOME", concat!(env!("CARGO_TARGET_TMPDIR"), "/no-node"));
    for name in [
        "COLUMNS",
        "RIVVEN_LOG",
        "RIVVEN_SERVER",
        "RIVVEN_TLS_DIR",
        "RIVVEN_CONTEXT",
    ] {
        command.env_remove(name);
    }
    command
}

/// Command `join` with `token`, which waits for the issuer. It writes the certificate to `tls` in `home`.
pub(crate) fn join(token: &str, home: &Path) -> Command {
    let file = home.with_extension("token");
    std::fs::create_dir_all(home.parent().unwrap()).unwrap();
    std::fs::write(&file, token).unwrap();
    let mut command = program(["join", "--host", "127.0.0.1", "--wait", "1m", "--token-file"]);
    command.arg(file).env("RIVVEN_HOME", home);
    command
}

/// Request of a foreign HTTPS client, which calls `node` by its DNS name and trusts only the authority in `ca`.
pub(crate) fn curl(node: &NodeProcess, path: &str, ca: &Path) -> Command {
    let spec = node.spec();
    let mut command = Command::new("curl");
    command.args(["--silent", "--show-error", "--connect-to"]);
    command.arg(format!("::{}", spec.admin)).arg("--cacert").arg(ca);
    command.arg(format!("https://{}{path}", dns_name(spec.node_id)));
    command
}

/// Standard output of a command that must succeed.
#[track_caller]
pub(crate) fn prints(command: &mut Command) -> String {
    let output = command.output().unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{command:?}: {errors}");
    String::from_utf8(output.stdout).unwrap()
}

/// Standard error of a command that must fail with the error `code`, and its exit code.
#[track_caller]
pub(crate) fn fails(command: &mut Command, exit: i32, code: &str) -> String {
    let output = command.output().unwrap();
    let text = String::from_utf8(output.stderr).unwrap();
    assert!(text.contains(&format!("error[{code}]: ")), "{command:?}: {text}");
    assert_eq!(output.status.code(), Some(exit), "{text}");
    text
}

/// Compares `text` with the file `snapshots/NAME.txt`, without the parts that differ from run to run.
///
/// `UPDATE_EXPECT=1 cargo test -p rivven-node --test node` rewrites the files.
#[track_caller]
pub(crate) fn snapshot(name: &str, text: &str) {
    let file = format!("{}/tests/node/snapshots/{name}.txt", env!("CARGO_MANIFEST_DIR"));
    expect_file![file].assert_eq(&masked(text));
}

/// Texts that differ from run to run, and their replacements. `#` stands for a digit, and `%` for a hexadecimal one.
const MASKS: [(&str, &str); 6] = [
    ("%%%%%%%%-%%%%-%%%%-%%%%-%%%%%%%%%%%%", "<id>"),
    ("####-##-##T##:##:##Z", "<time>"),
    ("127.0.0.1:#####", "127.0.0.1:<port>"),
    ("os error ###", "os error <number>"),
    ("os error ##", "os error <number>"),
    ("os error #", "os error <number>"),
];

/// Replaces temporary directories, and the texts of [`MASKS`].
fn masked(text: &str) -> String {
    let temporary = std::env::temp_dir().join("").display().to_string();
    let mut masked = String::new();
    let mut rest = text;
    while let Some(first) = rest.chars().next() {
        if let Some(name) = rest.strip_prefix(&temporary) {
            masked.push_str("<dir>");
            rest = name.trim_start_matches(|char: char| char.is_ascii_alphanumeric() || ".-".contains(char));
        } else if let Some((shape, mask)) = MASKS.iter().find(|(shape, _)| begins_with_shape(rest, shape)) {
            masked.push_str(mask);
            rest = &rest[shape.len()..];
        } else {
            masked.push(first);
            rest = &rest[first.len_utf8()..];
        }
    }
    masked
}

fn begins_with_shape(text: &str, shape: &str) -> bool {
    let fits = |(byte, wanted): (u8, u8)| match wanted {
        b'#' => byte.is_ascii_digit(),
        b'%' => byte.is_ascii_hexdigit(),
        _ => byte == wanted,
    };
    text.len() >= shape.len() && text.bytes().zip(shape.bytes()).all(fits)
}

/// Standard output and standard error of a command that has ended, and its exit code.
pub(crate) fn said(output: Output) -> (String, Option<i32>) {
    let text = [output.stdout, output.stderr].concat();
    (String::from_utf8(text).unwrap(), output.status.code())
}

pub(crate) fn options(nodes: u64) -> HarnessOptions {
    HarnessOptions {
        nodes,
        ..HarnessOptions::new(BINARY)
    }
}

/// Cluster of `nodes` nodes, which are ready.
pub(crate) async fn cluster(nodes: u64) -> Harness {
    let harness = Harness::start(options(nodes)).unwrap();
    harness.wait_ready(&harness.ids(), LIMIT).await.unwrap();
    harness
}

/// Calls `condition` until it returns a value.
pub(crate) async fn until<T>(what: &str, mut condition: impl AsyncFnMut() -> anyhow::Result<T>) -> T {
    let deadline = Instant::now() + LIMIT;
    loop {
        match condition().await {
            Ok(value) => return value,
            Err(error) if Instant::now() >= deadline => panic!("not in time: {what}: {error:#}"),
            Err(_) => sleep(Duration::from_millis(10)).await,
        }
    }
}

/// Waits until the node has logged `text`.
pub(crate) async fn logged(node: &NodeProcess, text: &str) {
    until(text, async || {
        let log = node.log_text()?;
        anyhow::ensure!(log.contains(text), log);
        Ok(())
    })
    .await;
}

/// Waits until a node that belongs to no harness is ready.
pub(crate) async fn ready(node: &NodeProcess) {
    until("the node is ready", async || {
        let (status, text) = node.client().text("/readyz").await?;
        anyhow::ensure!(status.is_success(), text);
        Ok(())
    })
    .await;
}

/// Issues a certificate for the client `name`, and connects with it.
pub(crate) async fn connect(harness: &Harness, name: &str) -> Client {
    let ca = harness.dir().join("tls");
    prints(program(["cert", "issue", "--client", name, "--ca"]).arg(&ca));
    let addresses = harness.ids().into_iter().map(|id| {
        let spec = harness.node(id).unwrap().spec();
        PeerAddr::from(ClusterConfig::from_yaml_file(&spec.config).unwrap().bind_address)
    });
    let config = ClientConfig::new(ca.join(format!("client-{name}")), addresses);
    Client::connect(config).await.unwrap()
}

/// Lets node 1 run under these arguments of `ulimit`.
#[cfg(unix)]
pub(crate) async fn set_ulimit(harness: &mut Harness, arguments: &str) {
    use std::{fs, os::unix::fs::PermissionsExt as _};

    let script = harness.dir().join("limited-node");
    fs::write(
        &script,
        format!("#!/bin/sh\nulimit {arguments}\nexec '{BINARY}' \"$@\"\n"),
    )
    .unwrap();
    fs::set_permissions(&script, fs::Permissions::from_mode(0o755)).unwrap();
    // A process that another test forks may still have the script open for writing.
    until("the script can run", async || {
        Ok(Command::new(&script).arg("--version").output()?)
    })
    .await;
    harness.node_mut(1).unwrap().set_binary(&script);
}

#[test]
fn only_the_parts_that_vary_are_masked() {
    let file = std::env::temp_dir().join(".tmpA1b2C3/node.yaml");
    let text = format!(
        "{}:3 · 127.0.0.1:20001 127.0.0.1:9093 0a1b2c3d-0000-4000-8000-00000000000f 2027-01-09T21:40:30Z (os error 2)",
        file.display()
    );
    let expected = "<dir>/node.yaml:3 · 127.0.0.1:<port> 127.0.0.1:9093 <id> <time> (os error <number>)";
    assert_eq!(masked(&text), expected);
}
