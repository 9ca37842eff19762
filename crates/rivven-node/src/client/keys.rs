//! Single keys, whose values are not JSON and whose revisions travel in headers.

use bytes::Bytes;
use rivven_admin::internal::{
    APPLIED_INDEX_HEADER, ChangedBody, Operation as _, REVISION_HEADER, ReadLevel, ops,
};
use rivven_cluster::Consistency;
use rivven_types::codes;

use super::{AdminClient, ClientError, exchange::Answer};

/// Value of a key, and the write that set it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Found {
    /// The value.
    pub value: Bytes,
    /// Revision of the write that set the value.
    pub revision: u64,
    /// Log index that the answering node has applied.
    pub applied_index: u64,
}

impl AdminClient {
    /// Writes `value` at `key`.
    pub async fn put(&mut self, key: &str, value: Bytes) -> Result<ChangedBody, ClientError> {
        let key = key.to_owned();
        self.send(ops::PutKey {
            key,
            value,
            ..Default::default()
        })
        .await
    }

    /// Reads `key`; `None` if it does not exist.
    pub async fn get(&mut self, key: &str, level: ReadLevel) -> Result<Option<Found>, ClientError> {
        let mut request = ops::GetKey {
            key: key.to_owned(),
            ..Default::default()
        };
        request.read.consistency = Some(match level {
            ReadLevel::Linearizable => Consistency::Linearizable,
            ReadLevel::Stale => Consistency::Stale,
        });
        match self.request(request.encode()).await {
            Ok(answer) => Ok(Some(Found {
                revision: self.number(&answer, REVISION_HEADER)?,
                applied_index: self.number(&answer, APPLIED_INDEX_HEADER)?,
                value: answer.body,
            })),
            Err(error) if error.code() == codes::KEY_NOT_FOUND => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn number(&self, answer: &Answer, header: &str) -> Result<u64, ClientError> {
        let value = answer.headers.get(header).and_then(|value| value.to_str().ok());
        value
            .and_then(|value| value.parse().ok())
            .ok_or_else(|| self.not_understood(format!("the header {header} is missing or not a number")))
    }
}
