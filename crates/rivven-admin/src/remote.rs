//! Admin API over QUIC: operators call it from any machine, with a certificate instead of a token.
//!
//! [`AdminRequest`] carries one HTTP request to the same handlers that serve HTTP. An answer that is long or never
//! ends, such as a backup or a watch, arrives in parts: the caller requests each further part with [`ContinueAnswer`].

mod partial_responses;
mod wire;

use std::sync::{Arc, Weak};

use hyper::Response;
use rivven_cluster::{identity::Rights, transport::Rejection};
use rivven_types::{Explanation, codes};

use self::partial_responses::PartialResponses;
use crate::{
    AdminService,
    error::{ApiError, Body},
    handlers::Api,
};

pub use self::wire::{AdminRequest, AnswerPart, ContinueAnswer, RemoteAnswer, RemoteRequest};

impl AdminService {
    /// Also serves operators and clients on other machines, who call the node's QUIC address with a certificate. Its
    /// role replaces that of a token.
    ///
    /// The node serves them until the last clone of this service is dropped, or the node stops.
    #[must_use]
    pub fn with_remote_operators(self) -> Self {
        let router = self.0.cluster.router();
        // Weak, because the node owns the router: a strong reference would keep the node running.
        let api = Arc::downgrade(&self.0);
        let partial = Arc::new(PartialResponses::default());
        let answers = Arc::clone(&partial);
        router.register::<AdminRequest, _, _>(move |caller, request| {
            let api = Weak::clone(&api);
            let answers = Arc::clone(&answers);
            async move {
                let response = handle(&api, &caller.rights, request).await?;
                Ok(answers.begin(caller.peer.instance, response).await)
            }
        });
        router.register::<ContinueAnswer, _, _>(move |caller, number| {
            let answers = Arc::clone(&partial);
            async move {
                let part = answers.next(caller.peer.instance, number).await;
                part.ok_or_else(unknown_answer)
            }
        });
        self
    }
}

/// Passes a request to the admin API, and returns its answer.
async fn handle(
    api: &Weak<Api>,
    rights: &Rights,
    request: RemoteRequest,
) -> Result<Response<Body>, Rejection> {
    let api = api.upgrade().ok_or_else(|| {
        Explanation::new(codes::SHUTTING_DOWN, "the admin API of this node has ended")
            .with_remedy("ask another node")
    })?;
    match request.into_http(rights) {
        Ok(request) => Ok(AdminService(api).handle(request).await),
        Err(error) => Ok(ApiError::new(
            codes::BAD_REQUEST,
            format!("the request is not valid HTTP: {error}"),
            "send a method, a path and headers as HTTP defines them",
        )
        .into_response()),
    }
}

fn unknown_answer() -> Rejection {
    Explanation::new(
        codes::UNKNOWN_ANSWER,
        "the rest of this answer is no longer kept, because it was not requested in time",
    )
    .with_remedy("send the request again")
    .into()
}
