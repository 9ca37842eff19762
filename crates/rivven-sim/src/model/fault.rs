//! [`Fault`]: the kinds of faults.

/// Kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Fault {
    /// A machine loses its power and starts again.
    PowerCut,
    /// A machine loses its power in the middle of a write, and starts again.
    TornWrite,
    /// All machines lose their power at once.
    Blackout,
    /// A node is suspended.
    Pause,
    /// A machine is cut off from all others.
    Cut,
    /// A machine can send to no other, or receive from none.
    OneWayCut,
    /// Messages are lost, delayed, duplicated and reordered.
    Loss,
    /// Syncs of a disk take up to a fifth of a second.
    SlowDisk,
    /// An operator drains a node and resumes it, or gives it the weight 0 and later its weight back.
    Drain,
    /// A new machine joins the cluster, up to two in a world.
    Join,
    /// Writes of the Raft log do not return.
    HungDisk,
    /// Syncs of a disk take from a fifth of a second to two seconds.
    StalledDisk,
    /// A node is killed, and starts again with a [damaged](crate::Damage) file. No second file is damaged until the
    /// cluster has settled.
    DamagedFile,
    /// A random set of a machine's links is cut, each in one direction or both.
    CutLinks,
    /// A firewall refuses the port probes on some links of a machine, and in every second case all other packets too.
    Reject,
    /// The links of a machine have a round trip of 20 to 300 ms.
    Delay,
    /// The links of a machine reorder a third of the messages, by up to 40 ms.
    Reorder,
    /// The links of a machine carry 2 to 20 Mbit/s.
    ThinLink,
    /// All links between the machines are cut at once.
    Outage,
    /// A node starts again with another profile than the others.
    OtherProfile,
    /// A value of the maximum size is written.
    LargeValue,
    /// The machines are split into two random groups that do not reach each other.
    Split,
    /// All links of a machine are cut for 0.4 to 1 s, again and again.
    Flapping,
    /// A node runs for only 10 ms after each pause of 0.1 to 0.4 s, as under a CPU quota.
    Starvation,
}

impl Fault {
    /// Whether the fault concerns one machine, and can stay in place for any time.
    pub(crate) const fn can_last(self) -> bool {
        !matches!(
            self,
            Self::TornWrite
                | Self::Blackout
                | Self::Loss
                | Self::Drain
                | Self::Join
                | Self::Outage
                | Self::LargeValue
                | Self::Split
        )
    }
}
