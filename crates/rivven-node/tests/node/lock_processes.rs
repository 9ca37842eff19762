//! Tests that no process of a command outlives its lock.
#![cfg(target_os = "linux")]

use std::{
    io::{BufRead as _, BufReader, Write as _},
    path::Path,
    process::{Child, ChildStdout, Command, Stdio},
};

use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};

use crate::{
    remote::Laptop,
    support::{BINARY, cluster, prints, until},
};

/// Script that starts a worker in a session of its own, whose parent ends. The worker prints its id.
const WORKER: &str = "(setsid sh -c 'echo $$; exec sleep 600' &)";

/// Running program, and its output.
struct Running(Child, BufReader<ChildStdout>);

impl Running {
    fn start(command: &mut Command) -> Self {
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let output = BufReader::new(child.stdout.take().unwrap());
        Self(child, output)
    }

    fn script(laptop: &Laptop, words: &str, script: &str) -> Self {
        Self::start(
            laptop
                .as_holder("client-app", words)
                .args(["--", "sh", "-c", script]),
        )
    }

    /// Next line that satisfies `is_wanted`.
    fn line(&mut self, is_wanted: impl Fn(&str) -> bool) -> String {
        let mut lines = (&mut self.1).lines().map(Result::unwrap);
        lines.find(|line| is_wanted(line)).unwrap()
    }

    fn worker(&mut self) -> i32 {
        self.line(|line| line.parse::<i32>().is_ok()).parse().unwrap()
    }

    fn signal(&self, signal: Signal) {
        kill(Pid::from_raw(self.0.id().cast_signed()), signal).unwrap();
    }

    fn types(&mut self, keys: &str) {
        self.0.stdin.as_mut().unwrap().write_all(keys.as_bytes()).unwrap();
    }

    fn exit_code(mut self) -> Option<i32> {
        self.0.wait().unwrap().code()
    }
}

fn exists(pid: i32) -> bool {
    Path::new(&format!("/proc/{pid}")).exists()
}

#[tokio::test]
async fn workers_end_before_the_lock_is_free() {
    let harness = cluster(1).await;
    let laptop = Laptop::of(&harness);
    for (words, signal, code) in [
        ("lock a", Signal::SIGINT, 130),
        ("lock a", Signal::SIGUSR1, 138),
        ("election a", Signal::SIGALRM, 143),
    ] {
        let mut lock = Running::script(&laptop, words, &format!("{WORKER}; exec sleep 600"));
        let worker = lock.worker();
        lock.signal(Signal::SIGTSTP);
        lock.signal(signal);
        assert_eq!(
            (lock.exit_code(), exists(worker)),
            (Some(code), false),
            "{signal}"
        );
    }
    for (words, is_kept) in [("lock a", false), ("lock a --keep-background", true)] {
        let mut lock = Running::script(&laptop, words, &format!("{WORKER}; read line; exit 7"));
        let worker = lock.worker();
        lock.types("\n");
        assert_eq!((lock.exit_code(), exists(worker)), (Some(7), is_kept), "{words}");
        if is_kept {
            kill(Pid::from_raw(worker), Signal::SIGKILL).unwrap();
        }
    }
    let mut lock = Running::script(
        &laptop,
        "lock a --ttl 3s",
        &format!("trap '' TERM; {WORKER}; sleep 600"),
    );
    let worker = lock.worker();
    let delete = "kv delete --prefix rivven/locks/ --confirm rivven/locks/";
    prints(&mut laptop.as_holder("client-app", delete));
    assert_eq!((lock.exit_code(), exists(worker)), (Some(1), false));

    workers_end_although_nobody_reads_the_errors(&laptop);
    a_command_reads_from_its_terminal(&laptop);
    nohup_protects_a_command(&laptop);
    a_worker_that_proc_hides_keeps_the_lock(&laptop);
    a_suspended_contender_queues_again(&laptop).await;
}

#[tokio::test]
async fn workers_end_before_the_next_holder_although_a_process_of_lock_is_killed_or_stopped() {
    let harness = cluster(1).await;
    let laptop = Laptop::of(&harness);
    for (signal, hits_keeper) in [
        (Signal::SIGKILL, false),
        (Signal::SIGSTOP, false),
        (Signal::SIGKILL, true),
    ] {
        let script = format!("trap '' TERM; echo $PPID; echo $$; {WORKER}; exec sleep 600");
        let mut lock = Running::script(&laptop, "lock a --ttl 4s", &script);
        let [keeper, command, worker] = [(); 3].map(|()| lock.worker());
        match hits_keeper {
            true => kill(Pid::from_raw(keeper), signal).unwrap(),
            false => lock.signal(signal),
        }
        let alone = format!("test ! -e /proc/{command} && test ! -e /proc/{worker}");
        let next = Running::script(&laptop, "lock a", &alone).exit_code();
        lock.signal(Signal::SIGCONT);
        assert_ne!(lock.exit_code(), Some(0));
        assert_eq!(next, Some(0), "{signal}, to the keeper: {hits_keeper}");
    }
    a_command_ends_with_both_processes_of_lock(&laptop);
    let mut outlasting = Running::script(&laptop, "lock a --ttl 3s", "sleep 4; echo 7");
    assert_eq!((outlasting.worker(), outlasting.exit_code()), (7, Some(0)));
}

fn a_command_ends_with_both_processes_of_lock(laptop: &Laptop) {
    let script = "sleep 600 & echo $PPID; echo $$; echo $!; wait";
    let mut lock = Running::script(laptop, "lock a --ttl 3s", script);
    let [keeper, command, worker] = [(); 3].map(|()| lock.worker());
    // Stopped first, so that it cannot act on the death of the keeper.
    lock.signal(Signal::SIGSTOP);
    kill(Pid::from_raw(keeper), Signal::SIGKILL).unwrap();
    lock.signal(Signal::SIGKILL);
    assert_eq!(lock.exit_code(), None);
    // Nobody may be left to reap them.
    let alone = format!("! grep -qs '^State:.[^Z]' /proc/{command}/status /proc/{worker}/status");
    assert_eq!(Running::script(laptop, "lock a", &alone).exit_code(), Some(0));
}

fn workers_end_although_nobody_reads_the_errors(laptop: &Laptop) {
    let script = format!("{WORKER}; cat /dev/zero >&2 & read line");
    let mut command = laptop.as_holder("client-app", "lock a");
    let mut lock = Running::start(command.args(["--", "sh", "-c", &script]).stderr(Stdio::piped()));
    let worker = lock.worker();
    lock.types("\n");
    assert_eq!((lock.exit_code(), exists(worker)), (Some(0), false));
}

/// `program`, with the environment in which `rivven-node` finds the cluster.
fn wrapper(program: &str, laptop: &Laptop) -> Command {
    let mut wrapper = Command::new(program);
    let command = laptop.as_holder("client-app", "lock");
    wrapper.envs(
        command
            .get_envs()
            .filter_map(|(name, value)| Some((name, value?))),
    );
    wrapper
}

fn a_worker_that_proc_hides_keeps_the_lock(laptop: &Laptop) {
    let without_proc = |words: &[&str]| {
        let mut command = wrapper("unshare", laptop);
        let script = r#"mount -t tmpfs none /proc && exec "$@""#;
        command.args(["--map-root-user", "--mount", "sh", "-c", script, "sh"]);
        command.args(words);
        command
    };
    if !without_proc(&["true"])
        .status()
        .is_ok_and(|status| status.success())
    {
        return eprintln!("skipped the hidden worker: there are no user namespaces here");
    }
    let script = "(setsid sh -c 'echo $$; exec sleep 2' &)";
    let mut lock = Running::start(&mut without_proc(&[
        BINARY, "lock", "a", "--", "sh", "-c", script,
    ]));
    let worker = lock.worker();
    assert_eq!((lock.exit_code(), exists(worker)), (Some(0), false));
}

fn nohup_protects_a_command(laptop: &Laptop) {
    let script = "kill -HUP $(cut -d' ' -f4 /proc/$PPID/stat) $PPID $$; sleep 0.3; exit 7";
    let lock = Running::start(wrapper("nohup", laptop).args([BINARY, "lock", "a", "--", "sh", "-c", script]));
    assert_eq!(lock.exit_code(), Some(7));
}

fn a_command_reads_from_its_terminal(laptop: &Laptop) {
    let mut terminal = wrapper("script", laptop);
    let script = format!("{WORKER}; read line </dev/tty; echo got $line; exec sleep 600");
    terminal.envs([("SHELL", "/bin/sh"), ("BINARY", BINARY), ("WORK", &script)]);
    let shell = r#"exec "$BINARY" lock a -- sh -c "$WORK" </dev/null"#;
    let mut lock = Running::start(terminal.args(["--quiet", "--return", "--command", shell, "/dev/null"]));
    let worker = lock.worker();
    lock.types("\x1a");
    lock.line(|line| line.contains("cannot be suspended"));
    lock.types("yes\n");
    lock.line(|line| line == "got yes");
    lock.types("\x03");
    assert_eq!((lock.exit_code(), exists(worker)), (Some(130), false));
}

async fn a_suspended_contender_queues_again(laptop: &Laptop) {
    let contenders = async |count: usize| {
        until("the queue has its length", async || {
            let keys = prints(&mut laptop.as_holder("client-app", "kv list rivven/locks/ --json"));
            anyhow::ensure!(keys.lines().count() == count, keys);
            Ok(())
        })
        .await;
    };
    let mut holder = Running::script(laptop, "lock b", "echo $$; read line");
    holder.worker();
    let waiter = Running::script(laptop, "lock b --ttl 2s", "exit 7");
    contenders(2).await;
    waiter.signal(Signal::SIGSTOP);
    contenders(1).await;
    waiter.signal(Signal::SIGCONT);
    contenders(2).await;
    holder.types("\n");
    assert_eq!((holder.exit_code(), waiter.exit_code()), (Some(0), Some(7)));
}
