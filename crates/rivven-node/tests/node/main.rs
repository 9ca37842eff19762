//! Tests of the program as users run it. They are one test binary, because each binary links the whole stack.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "helpers of tests fail by panicking"
)]

#[cfg(target_os = "linux")]
mod admission;
mod audit;
mod authority;
mod backup;
mod backup_files;
mod bad_input;
mod commands;
mod debug;
mod dev;
mod drain;
mod drills;
mod explain;
mod exposure;
mod finalize;
mod first_day;
mod founding;
#[cfg(target_os = "linux")]
mod full_disk;
mod groups;
mod health;
mod http_streams;
mod https;
mod imports;
mod in_process;
mod kv;
mod lock_processes;
mod locks;
#[cfg(target_os = "linux")]
mod memory;
mod monitoring;
mod operating;
mod output;
mod placement;
mod proxy;
mod quotas;
mod record_backups;
mod records;
mod remote;
mod renewal;
mod rotation;
mod security;
mod services;
mod sick_servers;
mod signals;
mod states;
mod streams;
mod support;
mod systemd;
mod tcp;
#[cfg(unix)]
mod token_proof;
mod tokens;
#[cfg(target_os = "linux")]
mod topics;
mod typed;
mod whole_backups;
