//! `rivven-node lock` and `election`: hold a lock, or lead, while a command runs.

mod child;
mod contenders;

use std::{collections::BTreeMap, process::Command, time::Duration};

use clap::{Args, value_parser};
use rivven_cluster::{ElectionGuard, Kv, LockGuard, WriteError, locks::LockError};
use rivven_types::codes;
use serde::Serialize;

#[cfg(unix)]
pub(crate) use self::child::run_if_keeper;
use self::{child::Child, contenders::Kind};
use super::{ConnectArgs, shown, with_kv};
use crate::{
    cli::{
        args::duration,
        failure::Failure,
        output::{Output, remark},
        runtime::block_on,
    },
    signal::Stop,
};

/// Environment variable of the command with the fencing token.
const TOKEN_VARIABLE: &str = "RIVVEN_FENCING_TOKEN";

/// Time to give up one's place among the waiting contenders. Otherwise it is kept for the time to live.
const RELEASE_TIME: Duration = Duration::from_millis(500);

/// Pause before a contender that has lost its place queues again.
const REQUEUE_PAUSE: Duration = Duration::from_millis(200);

/// Longest interval at which the time of the lock is passed on to the process that kills the command at its end.
const MAX_POSTPONE_INTERVAL: Duration = Duration::from_secs(1);

/// Command to run, and its time limits.
#[derive(Clone, Debug, Args)]
pub(crate) struct HoldArgs {
    /// Time after which another process can take over if this machine dies or is cut off: 1s to 30d.
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = duration)]
    ttl: Duration,
    /// Longest time to wait for the lock or the leadership. With 0s, try once without waiting. Default: no limit.
    #[arg(long, value_name = "TIME", value_parser = duration)]
    wait: Option<Duration>,
    /// If COMMAND ends by itself, leave its background processes running. They are then no longer protected by the
    /// lock.
    #[arg(long, requires = "command")]
    keep_background: bool,
    #[command(flatten)]
    connection: ConnectArgs,
    /// Command to run, with its arguments. Without one, the lock or the leadership is held until Ctrl-C.
    ///
    /// The command gets a fencing token in the environment variable RIVVEN_FENCING_TOKEN. That number is higher for
    /// each new holder, so that other systems can refuse an earlier holder.
    #[arg(last = true, value_name = "COMMAND")]
    command: Vec<std::ffi::OsString>,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct LockArgs {
    /// Name of the lock: letters, digits and `.-_:/@+`.
    #[arg(required_unless_present = "list")]
    name: Option<String>,
    /// Hold the lock beside any number of other shared holders, but never beside an exclusive one.
    #[arg(long)]
    shared: bool,
    /// Hold the lock as one of at most this many holders.
    #[arg(long, value_name = "N", conflicts_with = "shared", value_parser = value_parser!(u32).range(1..))]
    holders: Option<u32>,
    /// Value that --show and --list print for this contender. Default: the name of this machine.
    #[arg(long, value_name = "TEXT")]
    value: Option<String>,
    /// Print who holds the lock and who waits, and exit.
    #[arg(long, conflicts_with_all = ["shared", "holders", "value", "wait", "command"])]
    show: bool,
    /// Like --show, for all locks whose names begin with NAME.
    #[arg(long, conflicts_with_all = ["show", "shared", "holders", "value", "wait", "command"])]
    list: bool,
    #[command(flatten)]
    hold: HoldArgs,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct ElectionArgs {
    /// Name of the election: letters, digits and `.-_:/@+`.
    #[arg(required_unless_present = "list")]
    name: Option<String>,
    /// Value that others can read while this candidate leads, such as its address. Default: the name of this machine.
    #[arg(long, value_name = "TEXT")]
    value: Option<String>,
    /// Print the current leader, and exit.
    #[arg(long, conflicts_with_all = ["value", "wait", "command"])]
    show: bool,
    /// Print each new leader and each new value, until Ctrl-C.
    #[arg(long, conflicts_with_all = ["show", "value", "wait", "command"])]
    watch: bool,
    /// Print the leader and the waiting candidates of all elections whose names begin with NAME, and exit.
    #[arg(long, conflicts_with_all = ["show", "watch", "value", "wait", "command"])]
    list: bool,
    /// Replace the value of the leader that has the token --fencing-token, and exit.
    #[arg(long, value_name = "TEXT", requires = "fencing_token",
        conflicts_with_all = ["list", "show", "watch", "value", "wait", "command"])]
    publish: Option<String>,
    /// Token of the leader, for --publish. The command of the leader has it in RIVVEN_FENCING_TOKEN.
    #[arg(long, value_name = "TOKEN", requires = "publish")]
    fencing_token: Option<u64>,
    #[command(flatten)]
    hold: HoldArgs,
}

/// Leader of an election, for `-o json`.
#[derive(Serialize)]
struct LeaderBody {
    value: Option<String>,
    token: Option<u64>,
}

/// Lock or leadership that this process holds.
enum Held {
    Lock(LockGuard),
    Election(ElectionGuard),
}

impl Held {
    const fn token(&self) -> u64 {
        match self {
            Self::Lock(guard) => guard.token(),
            Self::Election(guard) => guard.token(),
        }
    }

    fn time_left(&self) -> Duration {
        match self {
            Self::Lock(guard) => guard.time_left(),
            Self::Election(guard) => guard.time_left(),
        }
    }

    async fn lost(&self) {
        match self {
            Self::Lock(guard) => guard.lost().await,
            Self::Election(guard) => guard.lost().await,
        }
    }

    async fn release(self) -> Result<(), WriteError> {
        match self {
            Self::Lock(guard) => guard.unlock().await,
            Self::Election(guard) => guard.resign().await,
        }
    }
}

/// Runs a command while this process holds the lock. Ends with the exit code of the command.
pub(crate) fn lock(args: &LockArgs, out: &mut Output) -> Result<(), Failure> {
    let name = args.name.as_deref().unwrap_or_default();
    let hold = &args.hold;
    if args.list {
        return contenders::list(Kind::Lock, name, &hold.connection, out);
    }
    if args.show {
        return contenders::show_lock(name, &hold.connection, out);
    }
    let value = value_or_host(args.value.as_deref());
    run(name, hold, out, async |kv| {
        let lock = kv.lock(name).with_ttl(hold.ttl).with_value(value.clone());
        let lock = match args.holders {
            Some(holders) => lock.counted(holders),
            None if args.shared => lock.shared(),
            None => lock,
        };
        let guard = match hold.wait {
            Some(Duration::ZERO) => lock.try_lock().await?,
            _ => Some(lock.lock().await?),
        };
        Ok(guard.map(Held::Lock))
    })
}

/// Runs a command while this process leads, or shows who does.
pub(crate) fn election(args: &ElectionArgs, out: &mut Output) -> Result<(), Failure> {
    let name = args.name.as_deref().unwrap_or_default();
    let hold = &args.hold;
    if args.list {
        return contenders::list(Kind::Election, name, &hold.connection, out);
    }
    if args.show || args.watch {
        return block_on(leaders(name, args, out));
    }
    if let Some((value, token)) = args.publish.as_ref().zip(args.fencing_token) {
        return publish(name, token, value, &hold.connection, out);
    }
    let value = value_or_host(args.value.as_deref());
    run(name, hold, out, async |kv| {
        let election = kv.election(name).with_ttl(hold.ttl);
        if hold.wait == Some(Duration::ZERO) && election.leader().await?.is_some() {
            return Ok(None);
        }
        Ok(Some(Held::Election(election.campaign(value.clone()).await?)))
    })
}

fn value_or_host(value: Option<&str>) -> String {
    value.map_or_else(
        || gethostname::gethostname().to_string_lossy().into_owned(),
        str::to_owned,
    )
}

/// Replaces the value of the leader with `token`.
fn publish(
    name: &str,
    token: u64,
    value: &str,
    connection: &ConnectArgs,
    out: &mut Output,
) -> Result<(), Failure> {
    connection.announce();
    let is_published = block_on(with_kv(connection, async |kv| {
        Ok(kv.election(name).publish(token, value.to_owned()).await?)
    }))?;
    if !is_published {
        let cause = format!("no candidate with token {token} leads {name}, and nothing was changed");
        return Err(Failure::new(codes::LOCK_LOST, cause).with_remedy("stop, then join the election again"));
    }
    let body = LeaderBody {
        value: Some(value.to_owned()),
        token: Some(token),
    };
    out.done(
        &body,
        format_args!("{} leads with token {token}", shown(value.as_bytes())),
    );
    Ok(())
}

/// Acquires with `acquire`, which returns `None` if it does not wait for another holder. Then runs the command, and releases.
fn run(
    name: &str,
    args: &HoldArgs,
    out: &mut Output,
    acquire: impl AsyncFn(Kv) -> Result<Option<Held>, LockError>,
) -> Result<(), Failure> {
    args.connection.announce();
    block_on(async {
        let mut stop = Stop::listen()?;
        stop.watch_terminal()?;
        with_kv(&args.connection, async |kv| {
            let limit = async {
                match args.wait {
                    // An attempt without waiting still needs time for its requests.
                    Some(Duration::ZERO) => tokio::time::sleep(args.connection.timeout).await,
                    Some(limit) => tokio::time::sleep(limit).await,
                    None => std::future::pending().await,
                }
            };
            let held = tokio::select! {
                biased;
                held = queue(&kv, acquire) => held?.ok_or_else(|| busy(name)),
                cause = stop.requested() => Err(interrupted(cause)),
                () = limit => Err(busy(name)),
            };
            let held = match held {
                Ok(held) => held,
                Err(failure) => {
                    // A background task gives up the place among the waiting contenders.
                    tokio::time::sleep(RELEASE_TIME).await;
                    return Err(failure);
                }
            };
            let ended = hold(args, &held, &mut stop, out).await;
            // If the release fails, the lock is free after its time to live.
            if let Err(error) = held.release().await {
                remark(&format!("the release was not confirmed: {error}"));
            }
            ended
        })
        .await
    })
}

/// Calls `acquire` again whenever the place among the waiting contenders has expired, as after Ctrl-Z.
async fn queue(
    kv: &Kv,
    acquire: impl AsyncFn(Kv) -> Result<Option<Held>, LockError>,
) -> Result<Option<Held>, LockError> {
    loop {
        match acquire(kv.clone()).await {
            Err(LockError::Lost(_)) => {
                remark("the place in the queue has expired; waiting again, at its end");
                tokio::time::sleep(REQUEUE_PAUSE).await;
            }
            acquired => return acquired,
        }
    }
}

/// Runs the command, or waits for a signal, as long as the lock is held.
async fn hold(args: &HoldArgs, held: &Held, stop: &mut Stop, out: &mut Output) -> Result<(), Failure> {
    let Some((program, words)) = args.command.split_first() else {
        out.done(&BTreeMap::from([("token", held.token())]), held.token());
        return tokio::select! {
            biased;
            () = held.lost() => Err(lost("")),
            _ = stop.requested() => Ok(()),
        };
    };
    let mut command = Command::new(program);
    command.args(words).env(TOKEN_VARIABLE, held.token().to_string());
    // The lock counts as lost after nine tenths of the time to live; the command must end before the rest has passed.
    let grace = args.ttl / 20;
    let mut child = Child::start(command, held.time_left() + grace).map_err(|error| {
        let cause = format!("cannot run {}: {error}", program.display());
        let remedy = "check the name of the command";
        Failure::new(codes::COMMAND_NOT_RUN, cause).with_remedy(remedy)
    })?;
    out.leave_to_command();
    let postpone = child.postponer()?;
    let following = async {
        let interval = MAX_POSTPONE_INTERVAL.min(grace / 2);
        while tokio::time::timeout(interval, held.lost()).await.is_err() {
            postpone(held.time_left() + grace);
        }
    };
    let ended = tokio::select! {
        biased;
        () = following => None,
        ended = supervise(&mut child, args.keep_background, stop) => Some(ended),
    };
    match ended {
        Some(Ok(0)) => Ok(()),
        Some(Ok(code)) => Err(Failure::of_command(code)),
        Some(Err(error)) => Err(error.into()),
        None => {
            child.end(grace).await;
            Err(lost(", and the command was ended"))
        }
    }
}

/// Passes requests to stop on until the command has ended, then ends its other processes. Returns its exit code.
async fn supervise(child: &mut Child, mut keeps_background: bool, stop: &mut Stop) -> std::io::Result<u8> {
    let ended = loop {
        tokio::select! {
            biased;
            signal = stop.requested() => {
                keeps_background = false;
                child.pass_on(signal);
            }
            ended = child.wait() => break ended,
        }
    };
    // Shells and this program report the end by a signal with codes above 128.
    if keeps_background && ended.as_ref().is_ok_and(|code| *code <= 128) {
        child.let_go();
    } else {
        child.end_leftovers().await;
    }
    ended
}

async fn leaders(name: &str, args: &ElectionArgs, out: &mut Output) -> Result<(), Failure> {
    let mut stop = Stop::listen_with_deadline()?;
    with_kv(&args.hold.connection, async |kv| {
        let election = kv.election(name);
        if args.show {
            show(election.leader().await?, out);
            return Ok(());
        }
        let mut watch = election.watch()?;
        while !out.is_lost() {
            tokio::select! {
                biased;
                _ = stop.requested() => break,
                leader = watch.next() => show(leader.map_err(|error| Failure::of(&error))?, out),
            }
        }
        Ok(())
    })
    .await
}

fn show(leader: Option<rivven_cluster::locks::ElectionLeader>, out: &mut Output) {
    let body = LeaderBody {
        value: leader
            .as_ref()
            .map(|leader| String::from_utf8_lossy(&leader.value).into_owned()),
        token: leader.as_ref().map(|leader| leader.token),
    };
    if out.json(&body) {
        return;
    }
    match leader {
        Some(leader) => out.line(format_args!(
            "{} leads with token {}",
            shown(&leader.value),
            leader.token
        )),
        None => out.line("nobody leads"),
    }
}

fn busy(name: &str) -> Failure {
    let cause = format!("another program holds {name}");
    let remedy = "try again later, or wait longer with --wait";
    Failure::new(codes::LOCK_HELD, cause).with_remedy(remedy)
}

fn lost(effect: &str) -> Failure {
    let cause = format!("the lock was lost, because no renewal was confirmed in time{effect}");
    let remedy = "check the cluster with `rivven-node status`, then run it again";
    Failure::new(codes::LOCK_LOST, cause).with_remedy(remedy)
}

fn interrupted(cause: &str) -> Failure {
    let cause = format!("interrupted by {cause} while waiting, so the command did not run");
    Failure::new(codes::INTERRUPTED, cause).with_remedy("run it again if it is still needed")
}
