//! Parts for `rivven-transport` and the other crates of this workspace. They may change in any release.

pub use crate::{
    call::{
        attempts::FailedAttempts,
        failures,
        limits::{CallLimits, CallOrigin, CallPermit, Load, Waiting, WaitingCalls},
        parts::{MAX_UNSENT_PART_BYTES, PartReceiver, PartSender, part_sender, with_part_sender},
    },
    limits::{IDLE_TIMEOUT, MAX_IN_FLIGHT, MAX_WAITING, keyed::KeyedLimits, pause::PauseLimit},
    method::{
        header::{CallHeader, runs_program},
        max_frame,
    },
    metrics::{CallMetrics, CallSide, MAX_LABELLED_PEERS, OpenMetrics, SealMetrics, events::Dialler},
    network::tls::AcceptTls,
    router::dispatch::Handling,
    stream::{
        frame::Frame,
        pipe::{ChunkWriter, transfer_pipe},
        serve::TransferCheck,
    },
    task::{
        clock::{now_s, simulate as simulate_clock, unix_ms},
        logger::forward_to_program,
        ticks::Ticks,
        when_woken::when_woken,
    },
};
