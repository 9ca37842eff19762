//! Command line of `rivven-node`, and of every program that is built on [`main`].

mod args;
mod backup;
mod cert;
mod cluster;
mod context;
mod data_dir;
mod demo;
mod explain;
mod failure;
mod help;
mod home;
mod kv;
mod name;
mod output;
mod partitions;
mod paths;
mod run;
mod runtime;
mod setup;
mod status;
mod store;
mod streams;
mod token;
mod typed;

use std::{
    io::{self, Write as _},
    path::PathBuf,
    process::ExitCode,
};

use clap::{CommandFactory as _, FromArgMatches as _, Parser, Subcommand};
use clap_complete::Shell;
use rivven_types::codes;

pub use self::run::trim_allocator;
use self::{
    args::{AskArgs, RunArgs},
    cert::CertCommand,
    cluster::{
        feature::{self, FeatureCommand},
        found::{self, FoundArgs},
        gossip_keys::{self, GossipKeysCommand},
        leader::{self, LeaderCommand},
        member::{self, MemberCommand},
        quota::{self, QuotaCommand},
        settings::{self, SettingsCommand},
        state::{self, StateCommand},
    },
    context::ContextCommand,
    data_dir::{
        check, idle,
        recover::{self, RecoverArgs},
        reset::{self, ResetArgs},
    },
    explain::ExplainArgs,
    failure::Failure,
    kv::{
        KvCommand,
        lock::{self, ElectionArgs, LockArgs},
    },
    output::{Format, Output},
    partitions::{
        NodeCommand, RebalanceCommand,
        topic::{self, TopicCommand},
    },
    run::config,
    setup::{
        init::{self, InitArgs},
        join::{self, JoinArgs},
    },
    status::{
        StatusArgs,
        debug::{self, DebugArgs},
        doctor::{self, DoctorArgs},
    },
    store::StoreCommand,
    streams::{
        consume::{self, ConsumeArgs},
        group::{self, GroupCommand},
        produce::{self, ProduceArgs},
    },
    token::TokenCommand,
};
use crate::app::{App, Setup};

/// One node of a rivven cluster, and the tools to administer it.
#[derive(Debug, Parser)]
#[command(name = "rivven-node", version = rivven_types::VERSION, max_term_width = 100)]
#[command(after_help = "Exit codes: 0 done, 1 failed, 2 wrong usage or configuration.")]
struct Cli {
    #[arg(
        short,
        long,
        global = true,
        value_enum,
        value_name = "FORMAT",
        default_value_t,
        hide_possible_values = true
    )]
    #[arg(help = "Format of the result: table, wide (all columns, whole values) or json")]
    output: Format,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    Init(InitArgs),
    Join(JoinArgs),
    /// Run one node until SIGTERM or Ctrl-C.
    Run(RunArgs),
    Found(FoundArgs),
    /// Start three nodes, kill the leader, and show that no acknowledged write is lost.
    Demo {
        /// Keep the directory with logs and data.
        #[arg(long)]
        keep: bool,
    },
    /// Create and issue certificates.
    #[command(subcommand)]
    Cert(CertCommand),
    /// Create, list and revoke tokens for the HTTP API.
    #[command(subcommand)]
    Token(TokenCommand),
    /// Check a configuration file.
    #[command(subcommand)]
    Config(ConfigCommand),
    /// Save how to reach clusters, and choose the one that commands use.
    #[command(subcommand)]
    Context(ContextCommand),
    /// Show whether the cluster is healthy, how many failures it survives, and what to do.
    ///
    /// Exit codes: 0 if the cluster is healthy; 1 if it is degraded or unhealthy, or if no node answers; 2 for wrong
    /// usage. With --node, the health of the cluster does not affect the exit code.
    Status(StatusArgs),
    /// Measure disks, network, clocks and settings of all nodes, and say what to correct.
    ///
    /// Exit codes: 0 if no check fails; 1 if something must be corrected, or if no node answers; 2 for wrong usage.
    Doctor(DoctorArgs),
    /// Write the state, versions and settings of all nodes to one archive for a bug report.
    ///
    /// The archive contains no secrets, and no keys or values. The command needs no quorum. If it cannot collect a
    /// part, it lists that part with the cause.
    ///
    /// Exit codes: 0 if an archive was written, even with parts missing; 1 if no node answers, or if the file cannot be
    /// written; 2 for wrong usage.
    Debug(DebugArgs),
    /// Describe the code of an error or a finding, and say what to do. Needs no node.
    ///
    /// For an error, the command also shows the HTTP status, the exit code, and whether a retry can help.
    Explain(ExplainArgs),
    /// Read, write and watch keys as a client of the cluster.
    #[command(subcommand)]
    Kv(KvCommand),
    /// Append each line of standard input to a topic as one record.
    Produce(ProduceArgs),
    /// Print the records of topics, one per line, optionally as a member of a consumer group.
    Consume(ConsumeArgs),
    /// List consumer groups with their lag, and reset or delete their offsets.
    #[command(subcommand)]
    Group(GroupCommand),
    /// Run a command under a cluster-wide lock, so that only one instance runs at a time.
    Lock(LockArgs),
    /// Join an election and run a command while leading it, or show the current leader.
    Election(ElectionArgs),
    /// Print a script that completes these commands in a shell.
    Completions {
        /// Shell to complete commands in.
        shell: Shell,
    },
    /// Replace the keys that encrypt gossip.
    #[command(subcommand)]
    GossipKeys(GossipKeysCommand),
    /// List members and their roles, and change them.
    #[command(subcommand)]
    Member(MemberCommand),
    /// Transfer the leadership of the Raft group.
    #[command(subcommand)]
    Leader(LeaderCommand),
    /// List and change settings of the whole cluster.
    #[command(subcommand)]
    Settings(SettingsCommand),
    /// List the resources that each client uses, and its quotas.
    #[command(subcommand)]
    Quota(QuotaCommand),
    /// List and finalise feature levels, which define what the cluster may write to its log.
    #[command(subcommand)]
    Feature(FeatureCommand),
    /// Query, change, repair or delete your program's replicated states.
    ///
    /// A state is a replicated state machine that a program runs with the library `rivven-state`. `status` lists the
    /// states.
    #[command(subcommand)]
    State(StateCommand),
    /// Save, list, verify and restore backups.
    #[command(subcommand)]
    Backup(backup::BackupCommand),
    Recover(RecoverArgs),
    Reset(ResetArgs),
    /// Verify all data of a stopped node. Changes nothing.
    Check {
        /// Data directory of the node.
        #[arg(long, value_name = "DIR")]
        data_dir: PathBuf,
    },
    /// Check, trim and repair a node's record files, and replay records that were set aside.
    #[command(subcommand)]
    Store(StoreCommand),
    /// Keep a container alive without running a node, so that you can repair its volume.
    ///
    /// The command only waits for SIGTERM. Meanwhile you can run `backup restore`, `recover` or `check` in the
    /// container.
    Idle,
    /// List, create, change and delete topics, and elect leaders for leaderless partitions.
    #[command(subcommand)]
    Topic(TopicCommand),
    /// Rebalance partitions across nodes.
    #[command(subcommand)]
    Rebalance(RebalanceCommand),
    /// List registered nodes, drain them before a stop, and set their weights.
    #[command(subcommand)]
    Node(NodeCommand),
    /// Show the hash ring of the active nodes.
    Ring {
        /// Draw the ring to this file, as SVG.
        #[arg(long, value_name = "FILE")]
        svg: Option<PathBuf>,
        #[command(flatten)]
        ask: AskArgs,
    },
}

#[derive(Debug, Subcommand)]
enum ConfigCommand {
    /// Check a configuration file together with the environment variables, and print the effective configuration.
    Check {
        /// Configuration file (YAML).
        file: PathBuf,
    },
}

/// Exit code after the reader closed standard output, as `head` does: 128 + 13, as after SIGPIPE.
const OUTPUT_CLOSED: u8 = 141;

/// Tree of all commands, with their arguments, help texts and examples.
#[doc(hidden)]
#[must_use]
pub fn command() -> clap::Command {
    help::renamed(help::explained(Cli::command()))
}

/// The whole `main` function of a program that runs a node. `setup` adds the program's parts to the [`App`].
///
/// The program has every command of `rivven-node`. Its command `run` starts a node with a logger, signals, notices for
/// systemd, probes, metrics, the admin API and backups. A logger or a recorder of metrics that is installed before this
/// call stays.
///
/// Only `run` and `config check` call `setup`, once, inside a tokio runtime and before anything is written. It should
/// only read its settings and name its parts: slow work belongs in [`App::share_with`]. If it fails or panics, the
/// program prints the cause, and exits with 1. It exits with 2 for a mistake in the configuration, and for a part that
/// is added twice or has an invalid name.
///
/// Call it outside of a runtime, and before any other work: some commands start the executable again.
pub fn main(setup: impl FnOnce(&mut App) -> rivven_cluster::Result<()>) -> ExitCode {
    run_process(Box::new(setup))
}

/// Runs the command line of this process.
fn run_process(setup: Setup<'_>) -> ExitCode {
    #[cfg(unix)]
    if let Some(code) = lock::run_if_keeper() {
        return code;
    }
    if tokio::runtime::Handle::try_current().is_ok() {
        let cause = "`rivven_node::main` was called inside a tokio runtime, but starts its own";
        let remedy = "remove `#[tokio::main]` and `async` from the function `main`";
        return end(
            Err(Failure::new(codes::SETUP_FAILED, cause).with_remedy(remedy)),
            Ok(()),
        );
    }
    name::learn();
    let parser = typed::with_negative_numbers(typed::with_checked_paths(command()));
    let parsed = parser.try_get_matches();
    match parsed.and_then(|matches| Cli::from_arg_matches(&matches)) {
        Ok(cli) => {
            let mut out = Output::stdout(cli.output);
            let result = run_command(cli.command, setup, &mut out);
            if let Err(failure) = &result {
                out.failure(failure);
            }
            end(result, out.finish())
        }
        Err(error) if error.use_stderr() => {
            let hint = backup::hint_for(&error);
            let has_hint = hint.is_some();
            let failure = hint.unwrap_or_else(|| Failure::from(&error));
            if typed::asks_for_json(std::env::args_os()) {
                let mut out = Output::stdout(Format::Json);
                out.failure(&failure);
                // Standard error and the exit code report the failure even if this is lost.
                let _ = out.finish();
            }
            // The parser quotes a wrong argument unescaped.
            if has_hint
                || std::env::args_os().any(|word| word.to_string_lossy().contains(output::is_unprintable))
            {
                return end(Err(failure), Ok(()));
            }
            error.exit()
        }
        // Help and version are printed to standard output, like any result.
        Err(text) => end(Ok(()), text.print()),
    }
}

fn run_command(command: Command, setup: Setup<'_>, out: &mut Output) -> Result<(), Failure> {
    if matches!(
        command,
        Command::Kv(_) | Command::Consume(_) | Command::State(_) | Command::Election(_) | Command::Group(_)
    ) {
        out.print_data();
    }
    match command {
        Command::Init(args) => init::run(&args, out),
        Command::Join(args) => join::run(&args, out),
        Command::Run(args) => run::run(&args, setup, out),
        Command::Found(args) => found::run(&args, out),
        Command::Demo { keep } => demo::run(keep, out),
        Command::Cert(command) => cert::run(command, out),
        Command::Token(command) => token::run(command, out),
        Command::Config(ConfigCommand::Check { file }) => config::check(&file, setup, out),
        Command::Context(command) => context::run(command, out),
        Command::Status(args) => status::run(&args, out),
        Command::Doctor(args) => doctor::run(&args, out),
        Command::Debug(args) => debug::run(&args, out),
        Command::Explain(args) => explain::run(&args, out),
        Command::Kv(command) => kv::run(command, out),
        Command::Produce(args) => produce::run(&args, out),
        Command::Consume(args) => consume::run(&args, out),
        Command::Group(command) => group::run(command, out),
        Command::Lock(args) => lock::lock(&args, out),
        Command::Election(args) => lock::election(&args, out),
        Command::Completions { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut self::command(), name::get(), &mut script);
            out.value(&script);
            Ok(())
        }
        Command::GossipKeys(command) => gossip_keys::run(&command, out),
        Command::Member(command) => member::run(command, out),
        Command::Leader(command) => leader::run(&command, out),
        Command::Settings(command) => settings::run(command, out),
        Command::Quota(command) => quota::run(command, out),
        Command::State(command) => state::run(command, out),
        Command::Feature(command) => feature::run(command, out),
        Command::Backup(command) => backup::run(command, out),
        Command::Recover(args) => recover::run(args, out),
        Command::Reset(args) => reset::run(&args, out),
        Command::Check { data_dir } => check::run(&data_dir, out),
        Command::Store(command) => store::run(command, out),
        Command::Idle => idle::run(out),
        Command::Topic(command) => topic::run(command, out),
        Command::Rebalance(command) => partitions::rebalance(command, out),
        Command::Node(command) => partitions::node(command, out),
        Command::Ring { svg, ask } => partitions::ring(svg.as_deref(), &ask, out),
    }
}

/// Prints the failure of a command or of its output, and returns the exit code.
fn end(result: Result<(), Failure>, written: io::Result<()>) -> ExitCode {
    let failure = match (result, written) {
        (Ok(()), Ok(())) => return ExitCode::SUCCESS,
        (Err(failure), _) => failure,
        (Ok(()), Err(error)) if error.kind() == io::ErrorKind::BrokenPipe => {
            return ExitCode::from(OUTPUT_CLOSED);
        }
        (Ok(()), Err(error)) => {
            let cause = format!("cannot write to standard output: {error}");
            let remedy = "the command has taken effect, so only ask for its result again";
            Failure::new(codes::OUTPUT_LOST, cause).with_remedy(remedy)
        }
    };
    if !failure.is_silent() {
        // The exit code reports the failure even if standard error is lost.
        let _ = writeln!(io::stderr(), "{failure}");
    }
    failure.exit_code()
}

#[cfg(test)]
mod tests;
