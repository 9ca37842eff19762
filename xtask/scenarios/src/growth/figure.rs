//! The figures of a census, and how much each may vary.

use std::collections::BTreeMap;

/// Quantity that must not grow with history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub(crate) enum Figure {
    Memory,
    PeakMemory,
    Threads,
    Tasks,
    Descriptors,
    Files,
    RaftBytes,
    RecordBytes,
    AuditBytes,
    OtherBytes,
    BackupBytes,
    Keys,
    Leases,
    Clients,
    Certificates,
    Revocations,
    ApiTokens,
    JoinTokens,
    Nodes,
    GossipMembers,
    RemovedIds,
    Series,
    StaleSeries,
    StaleRows,
    PutCpu,
    AppendCpu,
    StatusCpu,
    StartCpu,
}

/// Highest value of a figure that is no growth.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Tolerance {
    /// So much above the new cluster.
    New(u64),
    /// `noise` above the cluster after N rounds. That may have `first_use` more than the new one, for pools,
    /// connections and files.
    Young { first_use: u64, noise: u64 },
    /// Twice the cost in the new cluster.
    Cost,
}

impl Figure {
    pub(crate) const fn name(self) -> &'static str {
        self.definition().0
    }

    pub(crate) const fn tolerance(self) -> Tolerance {
        self.definition().1
    }

    /// Most bytes that one counted entry adds to a backup.
    pub(crate) fn backup_bytes(self) -> u64 {
        let sizes = [
            (Self::Certificates, 192),
            (Self::Revocations, 96),
            (Self::ApiTokens, 96),
            (Self::Nodes, 128),
            (Self::RemovedIds, 32),
        ];
        BTreeMap::from(sizes).get(&self).copied().unwrap_or(0)
    }

    pub(crate) fn list(figures: &[Self]) -> String {
        let names: Vec<_> = figures.iter().map(|figure| figure.name()).collect();
        names.join(", ")
    }

    const fn definition(self) -> (&'static str, Tolerance) {
        use Tolerance::{Cost, New};
        match self {
            Self::Memory => ("KiB of memory", young(16 << 10, 6 << 10)),
            Self::PeakMemory => ("KiB of memory at the peak", young(32 << 10, 32 << 10)),
            Self::Threads => ("threads", young(8, 8)),
            Self::Tasks => ("tasks", young(24, 12)),
            Self::Descriptors => ("descriptors", young(16, 6)),
            Self::Files => ("files", young(32, 4)),
            Self::RaftBytes => ("bytes of Raft", New(0)),
            Self::RecordBytes => ("bytes of records", New(4 << 10)),
            Self::AuditBytes => ("bytes of the audit log", New(0)),
            Self::OtherBytes => ("bytes of other files", New(4 << 10)),
            Self::BackupBytes => ("bytes of a backup", New(2 << 10)),
            Self::Keys => ("keys", New(0)),
            Self::Leases => ("leases and sessions", New(0)),
            Self::Clients => ("clients with a quota in use", New(0)),
            Self::Certificates => ("certificates", New(0)),
            Self::Revocations => ("revocations", New(0)),
            Self::ApiTokens => ("API tokens", New(0)),
            Self::JoinTokens => ("join tokens", New(0)),
            Self::Nodes => ("registered nodes", New(0)),
            Self::GossipMembers => ("members in gossip", New(0)),
            Self::RemovedIds => ("removed ids", New(0)),
            Self::Series => ("series", young(80, 80)),
            Self::StaleSeries => ("series of removed things", New(0)),
            Self::StaleRows => ("rows of removed things in status", New(0)),
            Self::PutCpu => ("µs of CPU for a put", Cost),
            Self::AppendCpu => ("µs of CPU for an append", Cost),
            Self::StatusCpu => ("µs of CPU for status", Cost),
            Self::StartCpu => ("µs of CPU for a start", Cost),
        }
    }
}

const fn young(first_use: u64, noise: u64) -> Tolerance {
    Tolerance::Young { first_use, noise }
}

/// Values of figures at one age of the cluster.
#[derive(Clone, Debug, Default)]
pub(crate) struct Count(BTreeMap<Figure, u64>);

impl Count {
    pub(crate) fn add(&mut self, figure: Figure, amount: u64) {
        *self.0.entry(figure).or_default() += amount;
    }

    /// Keeps the higher of `value` and the known value.
    pub(crate) fn raise(&mut self, figure: Figure, value: u64) {
        let known = self.0.entry(figure).or_default();
        *known = value.max(*known);
    }

    /// Keeps the lower value of each figure, but the higher peak: a later pause may have caused it.
    pub(crate) fn lower(&mut self, other: &Self) {
        for (figure, value) in other.iter() {
            let known = self.0.entry(figure).or_insert(value);
            *known = match figure == Figure::PeakMemory {
                true => value.max(*known),
                false => value.min(*known),
            };
        }
    }

    pub(crate) fn get(&self, figure: Figure) -> Option<u64> {
        self.0.get(&figure).copied()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (Figure, u64)> {
        self.0.iter().map(|(figure, value)| (*figure, *value))
    }
}
