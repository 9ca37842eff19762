//! Proof that a server knows a token, before the token is sent on the same connection.

use bytes::Bytes;
use http_body_util::Full;
use hyper::{Method, StatusCode};
use rivven_admin::internal::{CHALLENGE_HEADER, Challenge, Operation as _, PROOF_HEADER, ops};
use rivven_transport::random_bytes;
use tokio::time::Instant;

use super::{Connection, HttpServer, OtherEnd, before};
use crate::client::{error::ClientError, sent_token::FileToken};

impl HttpServer {
    /// Checks that the server of `connection` knows `token`.
    pub(super) async fn demand_proof(
        &self,
        connection: &mut Connection,
        (token, server): (&FileToken, &OtherEnd),
        deadline: Instant,
    ) -> Result<(), ClientError> {
        let unproven = |is_earlier_release| ClientError::Unproven {
            address: self.address,
            is_earlier_release,
        };
        let Some(cluster) = self.challenge(connection, "cluster", deadline).await? else {
            let is_node = server.key.is_some() && token.belongs_to_server(self.address, server.client_port);
            return if is_node { Ok(()) } else { Err(unproven(true)) };
        };
        let nonce = random_bytes().map_err(|error| self.unreachable(error.to_string()))?;
        let challenge = Challenge::new(&token.token, &cluster, nonce).ok_or_else(|| unproven(false))?;
        let proof = self.challenge(connection, &challenge.text(), deadline).await?;
        match proof.and_then(|proof| challenge.proven_key(&proof)) {
            Some(proven) if server.key.is_none_or(|key| key == proven) => Ok(()),
            Some(_) | None => Err(unproven(false)),
        }
    }

    /// Sends a challenge, and returns the proof in the answer. Afterwards the connection takes another request.
    async fn challenge(
        &self,
        connection: &mut Connection,
        challenge: &str,
        deadline: Instant,
    ) -> Result<Option<String>, ClientError> {
        // Every node refuses this request, and leaves it out of the audit log.
        let request = self.head(Method::HEAD, &ops::Snapshot::default().encode().target);
        let request = request
            .header(CHALLENGE_HEADER, challenge)
            .body(Full::new(Bytes::new()));
        let request = request.map_err(|error| self.unreachable(error.to_string()))?;
        let exchange = async {
            let (head, _) = connection.sender.send_request(request).await?.into_parts();
            connection.sender.ready().await.map(|()| head)
        };
        let head = before(deadline, exchange).await;
        let head = head.map_err(|cause| self.unreachable(cause))?;
        match head.headers.get(PROOF_HEADER) {
            Some(proof) => Ok(Some(String::from_utf8_lossy(proof.as_bytes()).into_owned())),
            None if head.status == StatusCode::UNAUTHORIZED => Ok(None),
            None => Err(self.unreachable(format!("it answers with the status {}", head.status))),
        }
    }
}
