//! `rivven-node kv`: reads, writes and watches keys as a client of the cluster.

pub(super) mod connection;
pub(crate) mod dump;
mod export;
mod import;
mod lease;
mod list;
pub(crate) mod lock;
mod read;
mod txn;
mod write;

use clap::Subcommand;

pub(crate) use self::{
    connection::{ConnectArgs, with_kv},
    read::shown,
};
use self::{
    export::ExportArgs,
    import::ImportArgs,
    lease::LeaseCommand,
    list::ListArgs,
    read::{GetArgs, WatchArgs},
    txn::TxnArgs,
    write::{DeleteArgs, PutArgs},
};
use super::{failure::Failure, output::Output, runtime::block_on};

#[derive(Debug, Subcommand)]
pub(crate) enum KvCommand {
    /// Write the value of a key to standard output, unchanged.
    Get(GetArgs),
    /// Set a key. The write is applied exactly once, even if requests have to be repeated.
    Put(PutArgs),
    /// Delete a key, or all keys with a prefix.
    Delete(DeleteArgs),
    /// List keys with their values, sorted by key.
    List(ListArgs),
    /// Print each change as it happens, until Ctrl-C.
    Watch(WatchArgs),
    /// Execute several operations as one transaction: together, or not at all.
    Txn(TxnArgs),
    /// Print a consistent snapshot of keys and their values, as JSON lines. Keys with a lease are left out.
    Export(ExportArgs),
    /// Import keys from the output of `kv export`, or from an export of etcd or Consul.
    Import(ImportArgs),
    /// Create, renew and end leases. If a lease is not renewed in time, it ends and its keys are deleted.
    #[command(subcommand)]
    Lease(LeaseCommand),
}

pub(crate) fn run(command: KvCommand, out: &mut Output) -> Result<(), Failure> {
    match command {
        KvCommand::Get(args) => read::get(&args, out),
        KvCommand::Put(args) => write::put(args, out),
        KvCommand::Delete(args) => write::delete(args, out),
        KvCommand::List(args) => list::list(&args, out),
        KvCommand::Watch(args) => block_on(read::watch(args, out)),
        KvCommand::Txn(args) => txn::run(&args, out),
        KvCommand::Export(args) => export::run(&args, out),
        KvCommand::Import(args) => import::run(&args, out),
        KvCommand::Lease(command) => lease::run(command, out),
    }
}
