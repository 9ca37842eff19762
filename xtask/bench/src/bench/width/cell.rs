//! [`OpenCell`]: a cell that has its data and its connections, and takes turns.

use std::{
    fs::{self, File},
    io::{BufWriter, Seek as _, Write as _},
    process::{Command, Stdio},
    time::Duration,
};

use anyhow::{Result, anyhow};
use rivven_cluster::{Carrier, Client, NodeId, transport::CallCtx};
use tokio::time::{Instant, sleep};

use super::{
    job::Job,
    load::{Load, Work},
    node::{self, Obey, Order},
    nodes::run,
    rig::{Rig, Running},
    row::{Cell, Column, Fixture, Input, Interface, Row, System, Task},
    shared,
    sizes::Values,
    system::{Errand, Step},
};
use crate::bench::load::median;

/// Time limit for opening a cell, and for a turn beyond its length.
pub(super) const LIMIT: Duration = Duration::from_secs(120);

/// Pause before a step is timed, in which the steps before it have their last effects.
const SETTLE_TIME: Duration = Duration::from_millis(250);

pub(super) struct OpenCell {
    system: System,
    /// Start of the names that only this cell uses.
    name: String,
    worker: Worker,
}

enum Worker {
    Here(Job),
    /// The job is in an embedding node.
    Inside(Box<Client>, NodeId),
    Errand(Errand),
    /// Words and input of each command, and the number of runs so far.
    Script(Vec<(String, File)>, usize),
    Steps(&'static [Step], Step),
}

impl OpenCell {
    pub(super) async fn open(rig: &mut Rig<'_>, row: &Row, cell: &Cell, name: String) -> Result<Self> {
        let system = cell.system;
        rig.system(system).await?;
        for fixture in &row.needs {
            rig.provide(system, fixture).await?;
        }
        let worker = match cell.task.clone() {
            Task::Load(mut load) => {
                load.name.clone_from(&name);
                load.seed = rig.seed;
                if matches!(load.work, Work::Tail { .. }) {
                    rig.provide(system, &Fixture::Topic(name.clone())).await?;
                }
                Box::pin(open_load(rig.system(system).await?, cell.column, load)).await?
            }
            Task::Errand(errand) => Worker::Errand(errand),
            Task::Script(lines) => {
                let lines = lines
                    .into_iter()
                    .map(|line| Ok((line.words, input_file(line.input, rig.seed)?)));
                Worker::Script(lines.collect::<Result<_>>()?, 0)
            }
            Task::Steps { before, timed } => Worker::Steps(before, timed),
        };
        Ok(Self { system, name, worker })
    }

    /// Works for `time`, and at least once. Returns the seconds for each operation.
    pub(super) async fn turn(&mut self, rig: &mut Rig<'_>, time: Duration) -> Result<f64> {
        let running = rig.system(self.system).await?;
        let end = Instant::now() + time;
        let mut times = Vec::new();
        loop {
            times.push(match &mut self.worker {
                Worker::Here(job) => return job.turn(time).await,
                Worker::Inside(client, node) => {
                    let name = self.name.clone();
                    return order(client, *node, Order::Turn { name, time }, time).await;
                }
                Worker::Errand(errand) => time_errand(running, errand).await?,
                Worker::Script(lines, runs) => {
                    *runs += 1;
                    time_script(running, lines, &format!("{}-{runs}", self.name)).await?
                }
                Worker::Steps(before, timed) => time_step(running, before, *timed).await?,
            });
            if Instant::now() >= end {
                return Ok(median(times.iter().map(Duration::as_secs_f64)));
            }
        }
    }

    /// Checks what the turns have left.
    pub(super) async fn finish(self) -> Result<()> {
        match self.worker {
            Worker::Here(job) => job.finish().await,
            Worker::Inside(client, node) => {
                let finish = Order::Finish { name: self.name };
                order(&client, node, finish, Duration::ZERO).await.map(drop)
            }
            Worker::Errand(_) | Worker::Script(..) | Worker::Steps(..) => Ok(()),
        }
    }
}

async fn open_load(running: &Running, column: Column, load: Load) -> Result<Worker> {
    let interface = match column {
        Column::Ours(interface) | Column::Base(interface) => Some(interface),
        Column::Peer(_) => None,
    };
    let carrier = match interface {
        Some(Interface::Tcp) => Carrier::Tcp,
        Some(Interface::Quic) => Carrier::Quic,
        Some(Interface::Embedded) => {
            let nodes = running.nodes()?;
            let client = nodes.client(Carrier::Tcp).await?;
            let follower = nodes.follower().await?;
            order(&client, follower, Order::Open(load), Duration::ZERO).await?;
            return Ok(Worker::Inside(Box::new(client), follower));
        }
        Some(Interface::Http | Interface::Command) | None => {
            let sessions = running.sessions(load.topic(), load.connections).await?;
            return Ok(Worker::Here(Box::pin(shared::job(load, sessions)).await?));
        }
    };
    let apis = running.apis(carrier, load.connections).await?;
    Ok(Worker::Here(node::job(load, apis).await?))
}

/// Gives an order that takes `time` to an embedding node.
async fn order(client: &Client, node: NodeId, order: Order, time: Duration) -> Result<f64> {
    let answer = Box::pin(client.call::<Obey>(node, &order, CallCtx::timeout(time + LIMIT))).await?;
    answer.map_err(|cause| anyhow!(cause))
}

async fn time_errand(running: &Running, errand: &Errand) -> Result<Duration> {
    let command = running.errand(errand.clone()).await?;
    let time = time_command(command, Stdio::null()).await;
    if let Errand::Snapshot { file } = errand {
        // After a failure there may be none, and the failure says more.
        drop(fs::remove_file(file));
    }
    time
}

async fn time_script(running: &Running, lines: &[(String, File)], new_name: &str) -> Result<Duration> {
    let mut time = Duration::ZERO;
    for (words, input) in lines {
        let command = running
            .nodes()?
            .command(&words.replace("{new}", new_name))
            .await?;
        let mut input = input.try_clone()?;
        input.rewind()?;
        time += time_command(command, input.into()).await?;
    }
    Ok(time)
}

async fn time_command(mut command: Command, input: Stdio) -> Result<Duration> {
    command.stdin(input).stdout(Stdio::null());
    let began = Instant::now();
    run(command).await?;
    Ok(began.elapsed())
}

async fn time_step(running: &mut Running, before: &[Step], timed: Step) -> Result<Duration> {
    for step in before {
        running.step(*step).await?;
    }
    sleep(SETTLE_TIME).await;
    let began = Instant::now();
    running.step(timed).await?;
    let time = began.elapsed();
    sleep(SETTLE_TIME).await;
    Ok(time)
}

fn input_file(input: Input, seed: u64) -> Result<File> {
    let mut file = BufWriter::new(tempfile::tempfile()?);
    match input {
        Input::Nothing => {}
        Input::Records { count, bytes } => {
            let values = Values::new(seed, bytes);
            for number in 0..count {
                writeln!(file, "{}", values.text(number))?;
            }
        }
        Input::Export { count, bytes } => {
            let values = Values::new(seed, bytes);
            for number in 0..count {
                writeln!(
                    file,
                    r#"{{"key":"{number:06}","value":"{}"}}"#,
                    values.text(number)
                )?;
            }
        }
    }
    Ok(file.into_inner()?)
}
