//! Tests of transactions, leases, locks and elections from the shell.

use std::{
    io::{BufRead as _, BufReader},
    process::{Child, Stdio},
};

use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};

use crate::{
    remote::Laptop,
    support::{fails, prints, snapshot},
};

/// Standard output and the exit code of the client's command `words`, in which `_` stands for a space.
fn run(laptop: &Laptop, words: &str) -> (String, Option<i32>) {
    let output = command(laptop, words).output().unwrap();
    (String::from_utf8(output.stdout).unwrap(), output.status.code())
}

fn command(laptop: &Laptop, words: &str) -> std::process::Command {
    let (first, rest) = words.split_once(' ').unwrap();
    let mut command = laptop.as_holder("client-app", first);
    command.args(rest.split(' ').map(|word| word.replace('_', " ")));
    command
}

pub(crate) fn keys_are_changed_together_and_end_with_their_lease(laptop: &Laptop) {
    let check = |words: &str, part: &str| {
        let text = prints(&mut command(laptop, words));
        assert!(text.contains(part), "{words}: {text}");
        text
    };
    check("kv txn put_t/1_a put_t/2_b --if t/1_absent", "done at revision");
    check("kv txn get_t/1 --if t/1_=_a", "t/1");
    fails(
        &mut command(laptop, "kv txn delete_t/1 --if t/1_=_b"),
        1,
        "key-changed",
    );
    check("kv txn delete_t/1 --if t/1_=_b --else get_t/2", "--else");
    let listed = check("kv list t/ --limit 1 -o json", r#""format_version":1"#);
    assert!(listed.contains(r#""more":true"#), "{listed}");
    check("kv list t/ --after t/1", "1 key at");
    assert_eq!(check("kv list t/ --keys-only", "t/1"), "t/1\nt/2\n");
    let listed = check(
        "kv list t/ --keys-only --json",
        r#"{"key":"t/1","create_revision":"#,
    );
    assert!(!listed.contains("value"), "{listed}");
    check(
        "kv txn get_t/1 --if t/_count_=_2 --if t/1/_empty",
        "done at revision",
    );
    fails(
        &mut command(laptop, "kv txn delete_t/1 --if t/_empty"),
        1,
        "key-changed",
    );
    check("kv delete t/3", "t/3 did not exist");
    check("kv delete t/3 -o json", r#""existed":false"#);

    let text = fails(&mut command(laptop, "kv delete --prefix t/"), 2, "not-confirmed");
    snapshot("kv-delete-not-confirmed", &text);
    check("kv delete --prefix t/ --confirm t/", "deleted 2 keys");

    let lease = prints(&mut command(laptop, "kv lease grant 60s"));
    let lease = lease.trim();
    check(&format!("kv put held x --lease {lease}"), "held is at");
    check(&format!("kv lease keep {lease} --once"), "another 60s");
    check("kv lease list", "60s");
    check("kv put held y --keep-lease", "held is at");
    check(
        &format!("kv txn put-keep-lease_held_z --if held_lease_{lease}"),
        "done at revision",
    );
    check(&format!("kv lease show {lease} --keys"), "\nheld\n");
    check(&format!("kv lease revoke {lease}"), "has ended");
    fails(&mut command(laptop, "kv get held"), 1, "key-not-found");
}

/// `lock` with a command that prints its token and then waits.
struct Holder(Child, String);

impl Holder {
    fn start(laptop: &Laptop, words: &str) -> Self {
        let mut lock = command(laptop, words);
        lock.args(["--", "sh", "-c", "echo $RIVVEN_FENCING_TOKEN; sleep 60"]);
        let mut child = lock
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let mut token = String::new();
        let mut lines = BufReader::new(child.stdout.as_mut().unwrap());
        lines.read_line(&mut token).unwrap();
        Self(child, token)
    }

    /// Waits for the end, and returns the exit code and standard error.
    fn end(self) -> (Option<i32>, String) {
        let output = self.0.wait_with_output().unwrap();
        (output.status.code(), String::from_utf8(output.stderr).unwrap())
    }
}

pub(crate) fn a_command_runs_while_its_lock_is_held(laptop: &Laptop) {
    assert_eq!(run(laptop, "lock job -- sh -c exit_7"), (String::new(), Some(7)));
    fails(
        &mut command(laptop, "lock job -- no-such-command"),
        2,
        "command-not-run",
    );
    fails(&mut command(laptop, "lock a_b -- true"), 2, "invalid-lock-name");

    let holder = Holder::start(laptop, "lock job --ttl 2s");
    assert!(holder.1.trim().parse::<u64>().is_ok(), "{}", holder.1);
    fails(&mut command(laptop, "lock job --wait 0s -- true"), 1, "lock-held");
    let shown = prints(&mut command(laptop, "lock job --show"));
    assert!(
        shown.contains("holds") && shown.contains(holder.1.trim()),
        "{shown}"
    );
    let pid = Pid::from_raw(holder.0.id().try_into().unwrap());
    kill(pid, Signal::SIGTERM).unwrap();
    assert_eq!(holder.end().0, Some(128 + 15), "the signal reached the command");

    // Without its key, the lock is lost, and its command must not go on.
    let holder = Holder::start(laptop, "lock job --ttl 2s");
    let forced = "kv delete --prefix rivven/locks/job@ --confirm rivven/locks/job@";
    assert!(prints(&mut command(laptop, forced)).contains("deleted 1 key"));
    let (code, text) = holder.end();
    assert!(
        code == Some(1) && text.contains("error[lock-lost]"),
        "{code:?} {text}"
    );

    let show = format!("{} election boss --show", env!("CARGO_BIN_EXE_rivven-node"));
    let text = prints(&mut command(
        laptop,
        &format!("election boss --value me -- {show}"),
    ));
    assert!(text.starts_with("me leads with token "), "{text}");
    assert_eq!(
        run(laptop, "election boss --show"),
        ("nobody leads\n".into(), Some(0))
    );
    holders_share_a_lock_and_a_leader_changes_its_value(laptop);
}

fn holders_share_a_lock_and_a_leader_changes_its_value(laptop: &Laptop) {
    // Each command runs the next one while it holds.
    let nested = |lines: &[&str]| {
        let (first, inner) = lines.split_first().unwrap();
        let mut outer = command(laptop, first);
        for line in inner {
            outer
                .args(["--", env!("CARGO_BIN_EXE_rivven-node")])
                .args(line.split(' '));
        }
        outer
    };
    let readers = [
        "lock doc --shared --value ann",
        "lock doc --holders 2 --value bob",
        "lock d --list",
    ];
    let text = prints(&mut nested(&readers));
    let has_row = |state, value| {
        text.lines()
            .any(|line| line.contains(state) && line.contains(value))
    };
    assert!(
        has_row("holds, shared", "ann") && has_row("holds, one of 2", "bob"),
        "{text}"
    );
    fails(
        &mut nested(&["lock doc --shared", "lock doc --wait 0s -- true"]),
        1,
        "lock-held",
    );
    assert_eq!(
        prints(&mut command(laptop, "lock doc --show")),
        "nobody holds doc\n"
    );

    let script =
        r#""$0" election boss --publish new --fencing-token $RIVVEN_FENCING_TOKEN && "$0" election --list"#;
    let mut leader = command(laptop, "election boss --value old -- sh -c");
    let text = prints(leader.args([script, env!("CARGO_BIN_EXE_rivven-node")]));
    let last = text.lines().last().unwrap();
    assert!(
        last.contains("boss") && last.contains("leads") && last.contains("new"),
        "{text}"
    );
    fails(
        &mut command(laptop, "election boss --publish late --fencing-token 1"),
        1,
        "lock-lost",
    );

    let members = prints(&mut command(laptop, "member list"));
    assert!(
        members.contains("GOSSIP ADDRESS") && members.contains("alive"),
        "{members}"
    );
}
