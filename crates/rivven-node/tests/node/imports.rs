//! Records and keys from files, and into pipes.

use std::{fs, io::Read as _, process::Stdio};

use crate::{
    streams::Shell,
    support::{fails, prints, snapshot},
};

#[tokio::test(flavor = "multi_thread")]
async fn imports_store_everything_once_and_a_blocked_pipe_does_not_keep_a_consumer() {
    let mut shell = Shell::start(1).await;
    resumed_records(&shell);
    noted_progress(&shell);
    saved_text(&shell);
    copied_keys(&shell);
    many_keys(&shell);
    keys_of_consul(&shell);
    #[cfg(unix)]
    blocked_pipe(&shell).await;
    killed_import(&shell);
    shell.0.stop_all().await.unwrap();
}

fn resumed_records(shell: &Shell) {
    let input = b"{\"value\":\"a\",\"partition\":0}\n \n{\"value\":\"b\",\"partition\":2}\n";
    let said = fails(
        &mut shell.client("app", "produce orders --json", input),
        1,
        "unknown-partition",
    );
    snapshot("produce-fails-midway", &said);
    let resumed = format!("produce orders --json -p 0 {}", said.split('`').nth(1).unwrap());
    for other in [&b""[..], b"{\"value\":\"b\"}"] {
        fails(&mut shell.client("app", &resumed, other), 2, "bad-parameter");
    }
    shell.app(&resumed, input);
    fs::write(shell.0.dir().join("whole"), "c\r\nd").unwrap();
    for wrong in ["typo", "tls"] {
        fails(
            &mut shell.client("app", &format!("produce orders --files whole {wrong}"), b""),
            2,
            "bad-record",
        );
    }
    shell.app("produce orders -p 0 --files whole", b"");
    assert_eq!(shell.app("consume orders -e -K =", b""), "=a\n=b\n=c\r\nd\n");
}

fn noted_progress(shell: &Shell) {
    prints(&mut shell.admin("topic create noted --partitions 1 --replication-factor 1"));
    let command = "produce noted --progress noted";
    let too_long = [&b"a\n"[..], &vec![b'x'; 2 << 20], b"\nc\n"].concat();
    let said = fails(
        &mut shell.client("app", command, &too_long),
        1,
        "records-too-large",
    );
    snapshot("produce-with-progress-too-large", &said);
    for input in ["a\nb\n", "a\nb\n", "a\nb\nc\n"] {
        shell.app(command, input.as_bytes());
    }
    for (other, input) in [
        (command, "a\nb\n"),
        (command, "x\nb\nc\nd\n"),
        ("produce noted --progress noted -k key", "a\nb\nc\nd\n"),
        ("produce noted --progress whole", "a\n"),
    ] {
        fails(
            &mut shell.client("app", other, input.as_bytes()),
            1,
            "bad-progress-file",
        );
    }
    assert_eq!(shell.app("consume noted -e", b""), "a\nb\nc\n");
}

/// Text in UTF-16 is converted up to its first invalid line, which is not stored.
fn saved_text(shell: &Shell) {
    prints(&mut shell.admin("topic create saved --partitions 1 --replication-factor 1"));
    let input = b"\xff\xfe\xe9\0\r\0\n\0\0\xd8a\0\n\0";
    let said = fails(&mut shell.client("app", "produce saved", input), 2, "bad-record");
    snapshot("produce-invalid-utf-16", &said);
    assert_eq!(shell.app("consume saved -e", b""), "é\n");
}

/// A run whose output is not read blocks after a round is stored, and before it notes that.
fn killed_import(shell: &Shell) {
    const LINES: u32 = 20_000;
    prints(&mut shell.admin("topic create killed --partitions 2 --replication-factor 1"));
    let input = Vec::from_iter((0..LINES).map(|number| number.to_string())).join("\n");
    let command = "produce killed --progress killed -o json";
    for partitions in 3..6 {
        let mut run = shell
            .client("app", command, input.as_bytes())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        run.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
        prints(&mut shell.admin(&format!("topic change killed --partitions {partitions}")));
        run.kill().unwrap();
        run.wait().unwrap();
    }
    shell.app(command, input.as_bytes());
    let stored = shell.app("consume killed -e", b"");
    let mut numbers: Vec<u32> = stored.lines().map(|line| line.parse().unwrap()).collect();
    numbers.sort_unstable();
    assert!(numbers.iter().copied().eq(0..LINES), "{} records", numbers.len());
}

fn copied_keys(shell: &Shell) {
    shell.app("kv put a -", b"\xff");
    shell.app("kv put b text", b"");
    shell.app("kv put c leased --ttl 1h", b"");
    let exported = shell.app("kv export", b"");
    assert_eq!(
        exported,
        "{\"key\":\"a\",\"value_base64\":\"/w==\",\"first\":true}\n{\"key\":\"b\",\"value\":\"text\",\"lines\":2}\n"
    );
    let cut = exported.lines().next().unwrap().as_bytes();
    fails(
        &mut shell.client("app", "kv import - --prefix cut/", cut),
        2,
        "bad-import",
    );
    shell.app("kv import - --prefix cut/ --expect 1", cut);
    shell.app("kv put x/b other", b"");
    let import = |flags: &str| {
        shell.client(
            "app",
            &format!("kv import - --prefix x/{flags}"),
            exported.as_bytes(),
        )
    };
    fails(
        &mut shell.client("app", "kv import - --prefix rivven/", exported.as_bytes()),
        2,
        "bad-import",
    );
    fails(&mut import(""), 1, "import-conflict");
    assert!(prints(&mut import(" --plan")).starts_with("new      x/a\ndiffers  x/b\n"));
    assert_eq!(
        prints(&mut import(" --existing skip")),
        "1 created, 0 equal, 1 skipped\n"
    );
    assert_eq!(
        prints(&mut import(" --existing overwrite")),
        "0 created, 1 equal, 1 overwritten\n"
    );
    assert_eq!(shell.app("kv export x/", b"").replace("x/", ""), exported);
}

fn many_keys(shell: &Shell) {
    let import = |numbers: &[u32], value: &str| {
        let line = |number| format!("{{\"key\":\"many/{number:04}\",\"value\":\"{value}\"}}\n");
        let input: String = numbers.iter().map(line).collect();
        shell.app("kv import - --existing overwrite", input.as_bytes())
    };
    let all = Vec::from_iter(0..1_200);
    assert_eq!(import(&all, "a"), "1200 created, 0 equal, 0 overwritten\n");
    let listed = shell.app("kv list many/ --limit 2000 --json", b"");
    let revision = |line| serde_json::from_str::<serde_json::Value>(line).unwrap()["mod_revision"].as_u64();
    let revisions = std::collections::BTreeSet::from_iter(listed.lines().map(revision));
    assert_eq!(revisions.len(), 10, "128 keys share a transaction");
    // These keys are too far apart for the read of a range.
    assert_eq!(
        import(&[0, 500, 1_199, 1_300], "b"),
        "1 created, 0 equal, 3 overwritten\n"
    );
    assert_eq!(import(&all, "a"), "0 created, 1197 equal, 3 overwritten\n");
}

fn keys_of_consul(shell: &Shell) {
    let exported = br#"[
        {"key":"a","flags":0,"value":"","namespace":"billing"},
        {"key":"b","flags":0,"value":"","namespace":"default","partition":"west"},
        {"key":"c","flags":0,"value":"","namespace":"default","partition":"default"},
        {"key":"d","flags":0,"value":""}]"#;
    let shown = shell.app("kv import - --prefix consul/", exported);
    assert!(
        shown.contains("namespace or partition is left out: 2;"),
        "{shown}"
    );
}

#[cfg(unix)]
async fn blocked_pipe(shell: &Shell) {
    use anyhow::Context as _;
    use rustix::process::{Pid, Signal, kill_process};

    prints(&mut shell.admin("topic create large --partitions 1 --replication-factor 1"));
    shell.app("produce large", &vec![b'x'; 1 << 20]);
    let mut consumer = shell
        .client("app", "consume large -g blocked", b"")
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    consumer.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
    kill_process(Pid::from_child(&consumer), Signal::TERM).unwrap();
    crate::support::until("the consumer ends", async || {
        consumer.try_wait()?.context("it runs")
    })
    .await;
    assert_eq!(consumer.wait().unwrap().code(), Some(143));
    assert_eq!(
        shell.app("consume large -g blocked -n 1", b"").len(),
        (1 << 20) + 1
    );
}
