//! `rivven-node state`: changes of the states that a program runs with `rivven-state`.

use clap::Subcommand;

use crate::cli::{args::ChangeArgs, failure::Failure, output::Output};

#[derive(Debug, Subcommand)]
pub(crate) enum StateCommand {
    /// Make all replicas leave out the command at which they have stopped, and go on. The command never takes effect.
    Skip {
        /// Name of the state.
        name: String,
        /// Index of the command, as `status` names it.
        index: u64,
        /// Skip it even if it may have been acknowledged. Later commands may then have other effects than their callers
        /// were told.
        #[arg(long)]
        lose_acknowledged: bool,
        #[command(flatten)]
        change: ChangeArgs,
    },
    /// Forget a state that no node runs any more. Its files stay, and a later state of that name begins empty.
    Delete {
        /// Name of the state.
        name: String,
        #[command(flatten)]
        change: ChangeArgs,
    },
}

pub(crate) fn run(command: StateCommand, out: &mut Output) -> Result<(), Failure> {
    match command {
        StateCommand::Skip {
            name,
            index,
            lose_acknowledged,
            change,
        } => {
            let done = change.ask(async |client| {
                if lose_acknowledged {
                    client.skip_acknowledged_command(&name, index).await
                } else {
                    client.skip_command(&name, index).await
                }
            })?;
            out.done(
                &done,
                format!("the replicas of state {name} leave out command {index}"),
            );
        }
        StateCommand::Delete { name, change } => {
            let done = change.ask(async |client| client.delete_state(&name).await)?;
            out.done(
                &done,
                format!("state {name} is deleted; its files stay in `states/{name}` of each data directory"),
            );
        }
    }
    Ok(())
}
