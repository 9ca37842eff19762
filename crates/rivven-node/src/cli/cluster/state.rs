//! `rivven-node state`: queries and changes the replicated state machines that a program runs with `rivven-state`.

use clap::Subcommand;
use rivven_admin::internal::{Json, StateAnswerBody, ops};
use rivven_cluster::transport::random_bytes;
use rivven_types::{codes, internal::shell_option};

use crate::{
    cli::{
        args::{AskArgs, ChangeArgs},
        failure::Failure,
        output::Output,
        typed::read_text,
    },
    client::ClientError,
};

/// Maximum size of the JSON that is read from standard input, in bytes.
const MAX_INPUT: u64 = 1 << 20;

#[derive(Debug, Subcommand)]
pub(crate) enum StateCommand {
    /// Send a query to a state, and print the reply. The state must serve JSON.
    Query {
        /// Name of the state.
        name: String,
        /// The query as JSON, such as '{"Balance":"ann"}', or `-` to read it from standard input.
        #[arg(default_value = "null", allow_negative_numbers = true)]
        json: String,
        /// Query only the asked node's own replica. This needs no quorum, but the reply may be out of date.
        #[arg(long)]
        local: bool,
        #[command(flatten)]
        asked: AskArgs,
    },
    /// Apply a command to a state, and print the answer. The state must serve JSON.
    Propose {
        /// Name of the state.
        name: String,
        /// The command as JSON, such as '{"Put":"mail"}' or '"Take"', or `-` to read it from standard input.
        #[arg(allow_negative_numbers = true)]
        json: String,
        /// Idempotency key. A command that is repeated with the same key within 5 minutes is applied only once.
        ///
        /// By default, the key is random. If it is unknown whether the command was applied, the error message shows the
        /// key, so that you can repeat the command safely.
        #[arg(long)]
        key: Option<String>,
        #[command(flatten)]
        change: ChangeArgs,
    },
    /// Skip the failed command that has stopped the replicas of a state, so that they continue. The command never takes
    /// effect.
    Skip {
        /// Name of the state.
        name: String,
        /// Index of the command, as `status` names it.
        index: u64,
        /// Skip the command even if its caller may have been told that it succeeded.
        ///
        /// Later commands may have been acknowledged too. Without the skipped command, their effects can differ from
        /// the answers that their callers got.
        #[arg(long)]
        lose_acknowledged: bool,
        #[command(flatten)]
        change: ChangeArgs,
    },
    /// Delete a state that no node runs any more. Its files stay on disk, but a new state with the same name begins
    /// empty.
    Delete {
        /// Name of the state.
        name: String,
        #[command(flatten)]
        change: ChangeArgs,
    },
}

pub(crate) fn run(command: StateCommand, out: &mut Output) -> Result<(), Failure> {
    match command {
        StateCommand::Query {
            name,
            json,
            local,
            asked,
        } => {
            let query = ops::QueryState {
                name,
                json: Some(json_of(json)?),
                local,
                at_least: None,
            };
            print(&asked.ask(async |client| client.send(query).await)?, out);
        }
        StateCommand::Propose {
            name,
            json,
            key,
            change,
        } => print(&propose(&change, &name, json_of(json)?, key)?, out),
        StateCommand::Skip {
            name,
            index,
            lose_acknowledged,
            change,
        } => {
            let skip = ops::SkipCommand {
                name: name.clone(),
                skip: index,
                lose_acknowledged,
            };
            let done = change.ask(async |client| client.send(skip).await)?;
            out.done(
                &done,
                format!("the replicas of state {name} leave out command {index}"),
            );
        }
        StateCommand::Delete { name, change } => {
            let done =
                change.ask(async |client| client.send(ops::DeleteState { name: name.clone() }).await)?;
            out.done(
                &done,
                format!("state {name} is deleted; its files stay in `states/{name}` of each data directory"),
            );
        }
    }
    Ok(())
}

fn propose(
    change: &ChangeArgs,
    name: &str,
    json: String,
    key: Option<String>,
) -> Result<StateAnswerBody, Failure> {
    let key = match key {
        Some(key) => key,
        None => {
            let random = random_bytes().map_err(|error| Failure::of(&error))?;
            format!("{:032x}", u128::from_le_bytes(random))
        }
    };
    let command = ops::ProposeCommand {
        name: name.to_owned(),
        key: Some(key.clone()),
        body: Json::text(json),
    };
    let mut is_unknown = false;
    let proposed = change.ask(async |client| {
        let proposed = client.send(command).await;
        is_unknown = proposed.as_ref().is_err_and(needs_repeat);
        proposed
    });
    proposed.map_err(|failure| match is_unknown {
        true => failure.after(&format!(
            "the command may have been applied, so repeat it only with `{}`: ",
            shell_option("--key", &key)
        )),
        false => failure,
    })
}

/// Whether `error` leaves it unknown if the command was applied, so that only a retry can tell. The error `answer-lost`
/// does not count, because it means that the command was applied.
fn needs_repeat(error: &ClientError) -> bool {
    let is_applied = error.code() == codes::ANSWER_LOST;
    error.may_have_happened() && !is_applied
}

/// Returns `argument` itself, or the content of standard input if `argument` is `-`.
fn json_of(argument: String) -> Result<String, Failure> {
    match argument.as_str() {
        "-" => read_text(std::io::stdin(), MAX_INPUT).map_err(|error| {
            let cause = format!("cannot read standard input: {error}");
            let remedy = "send one JSON value, in UTF-8";
            Failure::new(codes::BAD_JSON, cause).with_remedy(remedy)
        }),
        _ => Ok(argument),
    }
}

fn print(body: &StateAnswerBody, out: &mut Output) {
    out.done(body, &body.answer);
}
