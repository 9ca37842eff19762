//! Queries and commands that arrive as JSON.

use std::sync::Arc;

use bytes::Bytes;
use rivven_types::codes;
use tokio::time::Instant;

use super::data::Replica;
use crate::{
    error::StateError,
    machine::{EncodedCommand, Failure, Hashing, JsonCodec},
    wire::{Answered, Commands, Freshness, JsonCommand, JsonReply, MAX_REPLY_BYTES, Submission, Submitted},
};

impl Replica {
    /// Answers a query that is given as JSON.
    pub(crate) async fn query_json(
        self: &Arc<Self>,
        freshness: Freshness,
        json: Bytes,
        deadline: Instant,
    ) -> Result<JsonReply, StateError> {
        let codec = self.json_codec()?;
        let query = self.local.blocking(move || (codec.query)(&json)).await;
        let query = query.map_err(|failure| self.bad_json("query", &failure))?;
        let (index, reply) = self
            .query(freshness, query.into(), Hashing::Off, deadline)
            .await?;
        let json = self.to_json("the reply", codec.reply, reply.bytes.into()).await?;
        Ok(JsonReply { index, json })
    }

    /// Applies a command that is given as JSON.
    pub(crate) async fn propose_json(
        self: &Arc<Self>,
        command: JsonCommand,
        deadline: Instant,
    ) -> Result<JsonReply, StateError> {
        let name = &self.local.name;
        let codec = self.json_codec()?;
        let JsonCommand { caller, key, json } = command;
        let encoded = self.local.blocking(move || (codec.command)(&json)).await;
        let EncodedCommand { version, bytes } =
            encoded.map_err(|failure| self.bad_json("command", &failure))?;
        let commands = match key {
            Some(key) => Commands::Keyed {
                version,
                commands: vec![(key, bytes)],
            },
            None => Commands::Single {
                version,
                command: bytes,
            },
        };
        let answered = match self.submit(Submission { caller, commands }, deadline).await? {
            Submitted::Done(mut results) => results.pop(),
            Submitted::Expired(_) => None,
        };
        let Answered { index, answer } =
            answered.ok_or_else(|| self.unavailable("the command has got no index").or_acted(true))?;
        let json = self.to_json("the answer", codec.answer, answer?).await;
        let lost = |error| StateError::answer_lost(name, format!("command {index} was applied, but {error}"));
        let json = json.map_err(lost)?;
        Ok(JsonReply { index, json })
    }

    fn json_codec(&self) -> Result<JsonCodec, StateError> {
        let cause = "it takes no JSON; set `SERVES_JSON` in its program";
        let codec = self.program.json;
        codec.ok_or_else(|| StateError::new(codes::STATE_SERVES_NO_JSON, &self.local.name, cause))
    }

    async fn to_json(
        &self,
        what: &str,
        convert: fn(&[u8]) -> Result<String, Failure>,
        encoded: Bytes,
    ) -> Result<String, StateError> {
        let name = &self.local.name;
        match self.local.blocking(move || convert(&encoded)).await {
            Ok(json) if json.len() > MAX_REPLY_BYTES => {
                Err(StateError::too_large(name, what, json.len(), MAX_REPLY_BYTES))
            }
            Ok(json) => Ok(json),
            Err(failure) => {
                let cause = format!(
                    "{what} has no form in JSON: {failure}; the keys of a map must be texts or numbers"
                );
                Err(StateError::new(codes::QUERY_FAILED, name, cause))
            }
        }
    }

    fn bad_json(&self, what: &str, failure: &Failure) -> StateError {
        let cause = format!(
            "the JSON is no {what} of this state: {failure}; write a variant as \"Name\" or {{\"Name\": FIELDS}}"
        );
        StateError::new(codes::STATE_ENCODING, &self.local.name, cause)
    }
}
