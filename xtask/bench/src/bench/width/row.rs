//! [`Row`]: one feature at one size, with a cell for each of our interfaces and for each reference.

use std::fmt;

use clap::ValueEnum;

use super::{
    load::{Keys, Load, Records},
    nodes::Kind,
    system::{Errand, Peer, Step},
};

/// Subject of rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Feature {
    Put,
    Read,
    LocalRead,
    Transaction,
    Watch,
    Lock,
    HandOver,
    Lease,
    Status,
    List,
    Export,
    Snapshot,
    Import,
    Fill,
    Delete,
    Append,
    Tail,
    Produce,
    CatchUp,
    Group,
    JoinGroup,
    CreateTopic,
    StateCommand,
    StateQuery,
    LocalQuery,
    ShardCall,
    TypedCall,
    Entity,
    TypedPut,
    TypedUpdate,
    Mirror,
    Found,
    StartFollower,
    StartAll,
    Init,
    Join,
}

/// Way to use our nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Interface {
    /// From inside a follower of Raft.
    Embedded,
    Tcp,
    Quic,
    /// HTTP over TLS.
    Http,
    /// `rivven-node`, over its default carrier.
    Command,
}

/// Column of the table: one of our interfaces, or a reference.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Column {
    Ours(Interface),
    /// Simpler work of our own, as the reference of the same interface.
    Base(Interface),
    Peer(Peer),
}

/// Processes that serve a cell.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum System {
    Ours(Kind),
    Peer(Peer),
}

/// Work of a cell.
#[derive(Clone, Debug)]
pub(super) enum Task {
    Load(Load),
    Errand(Errand),
    /// Commands of `rivven-node`, which are timed together. Each time, `{new}` stands for another name.
    Script(Vec<Line>),
    Steps {
        before: &'static [Step],
        timed: Step,
    },
}

#[derive(Clone, Debug)]
pub(super) struct Line {
    pub(super) words: String,
    pub(super) input: Input,
}

/// Standard input of a command.
#[derive(Clone, Copy, Debug)]
pub(super) enum Input {
    Nothing,
    Records { count: usize, bytes: usize },
    Export { count: usize, bytes: usize },
}

/// Data that rows need. It is written once to each system.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Fixture {
    /// Keys that are written one by one, and their guard.
    Keys(Keys),
    /// Keys that are written by transactions.
    Filled(Keys),
    Topic(String),
    /// Records in a topic that exists.
    Backlog(Records),
    /// Shards that have spread over the nodes.
    Shards,
}

#[derive(Clone, Debug)]
pub(super) struct Cell {
    pub(super) column: Column,
    pub(super) system: System,
    pub(super) task: Task,
}

#[derive(Clone, Debug)]
pub(super) struct Row {
    pub(super) feature: Feature,
    pub(super) size: &'static str,
    pub(super) cells: Vec<Cell>,
    pub(super) needs: Vec<Fixture>,
    /// Data that the work itself writes.
    pub(super) leaves: Option<Fixture>,
    /// Whether an operation takes so long that a turn is one of them, and none is made to warm up.
    pub(super) is_bulk: bool,
    /// Name of the work of [`Column::Base`].
    pub(super) base: &'static str,
}

impl Row {
    pub(super) const fn new(feature: Feature, size: &'static str) -> Self {
        Self {
            feature,
            size,
            cells: Vec::new(),
            needs: Vec::new(),
            leaves: None,
            is_bulk: false,
            base: "",
        }
    }

    pub(super) const fn bulk(mut self) -> Self {
        self.is_bulk = true;
        self
    }

    pub(super) fn needs(mut self, fixture: Fixture) -> Self {
        self.needs.push(fixture);
        self
    }

    pub(super) fn leaves(mut self, fixture: Fixture) -> Self {
        self.leaves = Some(fixture);
        self
    }

    /// Gives the same load to our `interfaces` and to the `peers`.
    pub(super) fn load(mut self, load: &Load, interfaces: &[Interface], peers: &[Peer]) -> Self {
        for interface in interfaces {
            let mut load = load.clone();
            if *interface == Interface::Http {
                // HTTP/1.1 carries one request at a time.
                load.connections = load.connections.max(load.callers);
            }
            let kind = match interface {
                Interface::Embedded => Kind::Embedding,
                Interface::Tcp | Interface::Quic | Interface::Http | Interface::Command => Kind::Program,
            };
            self = self.cell(Column::Ours(*interface), System::Ours(kind), Task::Load(load));
        }
        for peer in peers {
            self = self.peer(*peer, Task::Load(load.clone()));
        }
        self
    }

    /// Compares a load with the load `base`, on embedding nodes, over one connection.
    pub(super) fn own(
        mut self,
        load: &Load,
        (name, base): (&'static str, &Load),
        interfaces: &[Interface],
    ) -> Self {
        self.base = name;
        for interface in interfaces {
            for (column, load) in [(Column::Ours(*interface), load), (Column::Base(*interface), base)] {
                self = self.cell(
                    column,
                    System::Ours(Kind::Embedding),
                    Task::Load(load.clone().over(1)),
                );
            }
        }
        self
    }

    pub(super) fn script(self, lines: impl IntoIterator<Item = (String, Input)>) -> Self {
        let lines = lines.into_iter().map(|(words, input)| Line { words, input });
        self.command(Kind::Program, Task::Script(lines.collect()))
    }

    /// Compares `rivven-node` with `etcdctl`.
    pub(super) fn errand(self, errand: Errand) -> Self {
        let task = Task::Errand(errand);
        self.command(Kind::Program, task.clone()).peer(Peer::Etcd, task)
    }

    /// Compares a start of our nodes with one of etcd.
    pub(super) fn steps(self, kind: Kind, before: &'static [Step], timed: Step) -> Self {
        let task = Task::Steps { before, timed };
        self.bulk().command(kind, task.clone()).peer(Peer::Etcd, task)
    }

    /// Whether the row is shown as a rate, and not as a time.
    pub(super) fn has_several_callers(&self) -> bool {
        let mut tasks = self.cells.iter().map(|cell| &cell.task);
        tasks.any(|task| matches!(task, Task::Load(load) if load.callers > 1))
    }

    fn command(self, kind: Kind, task: Task) -> Self {
        self.cell(Column::Ours(Interface::Command), System::Ours(kind), task)
    }

    fn peer(self, peer: Peer, task: Task) -> Self {
        self.cell(Column::Peer(peer), System::Peer(peer), task)
    }

    fn cell(mut self, column: Column, system: System, task: Task) -> Self {
        self.cells.push(Cell { column, system, task });
        self
    }
}

impl fmt::Display for Feature {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let value = self.to_possible_value().ok_or(fmt::Error)?;
        f.pad(value.get_name())
    }
}

impl Interface {
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Embedded => "Embedded",
            Self::Tcp => "TCP",
            Self::Quic => "QUIC",
            Self::Http => "HTTP",
            Self::Command => "Command",
        }
    }
}
