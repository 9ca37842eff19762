//! Sends the requests that collect the contents of a debug archive.

use std::time::Duration;

use hyper::StatusCode;
use rivven_admin::internal::{
    DiagnosisBody, FeaturesBody, HealthBody, MembersBody, MembershipBody, NodesBody, SettingsBody,
    StatusBody, ops,
};
use rivven_cluster::monitoring::DebugInfo;

use crate::client::{AdminClient, ClientError};

/// Timeout of the requests, which run in parallel. The `doctor` request is the slowest, and takes up to 6 s.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Answers from the node that `rivven-node debug` has contacted.
///
/// Only these fields go into the debug archive. Never add an answer that could contain a secret, or a key or value from
/// the key-value store.
pub(super) struct Answers {
    pub(super) status: StatusBody,
    pub(super) health: Result<HealthBody, ClientError>,
    pub(super) doctor: Result<DiagnosisBody, ClientError>,
    pub(super) membership: Result<MembershipBody, ClientError>,
    pub(super) gossip: Result<MembersBody, ClientError>,
    pub(super) registrations: Result<NodesBody, ClientError>,
    pub(super) features: Result<FeaturesBody, ClientError>,
    pub(super) settings: Result<SettingsBody, ClientError>,
    pub(super) nodes: Result<DebugInfo, ClientError>,
}

impl Answers {
    /// Sends all requests. Fails only if no node answers, or if the caller lacks the permission.
    pub(super) async fn collect(client: &mut AdminClient) -> Result<Self, ClientError> {
        // Send the `status` request first and alone. The node that answers it gets all further requests. A node can
        // answer `status` even if it cannot reach its peers.
        let status = client.send(ops::Status).await?;
        let parallel = || client.renew(REQUEST_TIMEOUT);
        let (health, doctor, membership, gossip, registrations, features, settings, nodes) = tokio::join!(
            Box::pin(async { parallel().send(ops::Health).await }),
            Box::pin(async { parallel().send(ops::Doctor).await }),
            Box::pin(async { parallel().send(ops::Membership).await }),
            Box::pin(async { parallel().send(ops::Members::default()).await }),
            Box::pin(async { parallel().send(ops::Nodes::default()).await }),
            Box::pin(async { parallel().send(ops::Features).await }),
            Box::pin(async { parallel().send(ops::Settings).await }),
            Box::pin(async { parallel().send(ops::Debug).await }),
        );
        Ok(Self {
            status,
            health,
            doctor: permitted(doctor)?,
            membership,
            gossip,
            registrations,
            features,
            settings: settings.map(without_application_settings),
            nodes: permitted(nodes)?,
        })
    }
}

/// Separates permission errors from other results. A permission error becomes the outer error, which fails the whole
/// command. Any other result is returned as the inner result.
fn permitted<T>(answer: Result<T, ClientError>) -> Result<Result<T, ClientError>, ClientError> {
    match answer {
        Err(
            error @ ClientError::Refused {
                status: StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN,
                ..
            },
        ) => Err(error),
        answer => Ok(answer),
    }
}

/// Keeps only the settings that the cluster defines. The settings of an application (`x-…`) are removed, because they
/// could contain anything, including secrets.
fn without_application_settings(mut body: SettingsBody) -> SettingsBody {
    body.settings.retain(|_, setting| setting.values.is_some());
    body
}
