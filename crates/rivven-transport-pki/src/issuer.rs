//! Certificate renewal while the cluster runs: the issuer, and the renewer of each member.
//!
//! A member with the authority's key serves [`Renew`]. Every member runs a [`Renewer`], which requests a new
//! certificate at two thirds of the old one's lifetime and uses it without a restart. A member with an
//! expired certificate can call this method only, so a cluster that was stopped for longer than that can
//! still start.

pub(crate) mod due;
mod issuance;

use std::{fmt, sync::Arc, time::Duration};

use rivven_crypto::{SigningKey, random_bytes};
use rivven_transport_rpc::{
    CallCtx, CallError, Caller, Class, Method, Rejection, Router, TaskGroup, Transport, internal::failures,
};
use rivven_transport_seal::datagram::GossipKey;
use rivven_types::{Explain as _, NodeId, codes, explain, internal::Backoff};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;
use tracing::{debug, info, warn};

use crate::{
    identity::{
        CertificateAuthority, CertificateName, IdentityError, IdentityWatch, MAX_REQUEST, Role, Roles,
        Subject, Validity, request,
    },
    join::{Admission, Join, TokenId, TokenLedger},
};
use due::{RECHECK, attempt_at, now};

pub use due::remind_at;
pub use issuance::Issuance;

/// Validity period of a renewed certificate: 30 days.
const ONLINE_LIFE: Duration = Duration::from_hours(30 * 24);

/// Time after expiry in which a certificate can still be renewed: one year. A cluster may be stopped for
/// months.
pub const RENEWABLE_FOR: Duration = Duration::from_hours(365 * 24);

/// Timeout of one renewal call.
const ATTEMPT: Duration = Duration::from_secs(5);

/// Shortest pause after all issuers failed; it doubles with each round.
const MIN_PAUSE: Duration = Duration::from_secs(1);

/// Longest pause after all issuers failed.
const MAX_PAUSE: Duration = Duration::from_secs(60);

/// Longest pause while the certificate has expired: until the renewal, the node can do nothing else.
const EXPIRED_PAUSE: Duration = Duration::from_secs(5);

/// Requests a new certificate for the caller's own name.
#[derive(Debug)]
pub struct Renew;

/// Request of [`Renew`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RenewRequest {
    /// Signing request (PKCS #10, DER), which proves possession of the key.
    pub request: Vec<u8>,
}

/// Response of [`Renew`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RenewResponse {
    /// New certificate, PEM.
    pub certificate: String,
}

impl Method for Renew {
    const ID: u16 = 0x0001;
    const NAME: &'static str = "renew";
    const CLASS: Class = Class::Control;
    const MAX_REQUEST: usize = MAX_REQUEST + 16;
    const MAX_RESPONSE: usize = 16 << 10;
    const ROLES: Roles = Roles::of(&[Role::Node, Role::Observer]);
    const AFTER_EXPIRY: bool = true;
    type Request = RenewRequest;
    type Response = RenewResponse;
}

/// Issuer of renewed certificates, on a member that has the authority's key.
///
/// Certifies only the caller's own name and role, as proven by its certificate: an observer stays an
/// observer. A node refused by [`Transport::deny`] cannot call it, nor can a member with an earlier key than its
/// latest. Operators and clients renew their
/// certificates manually.
pub struct Issuer {
    authority: CertificateAuthority,
    life: Duration,
    admission: Option<Admission>,
    renews: Option<Box<dyn Fn(NodeId) -> bool + Send + Sync>>,
    observe: Option<Box<issuance::Observe>>,
}

impl fmt::Debug for Issuer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Issuer")
            .field("authority", &self.authority)
            .field("life", &self.life)
            .field("admission", &self.admission)
            .finish_non_exhaustive()
    }
}

impl Issuer {
    /// Creates an issuer that signs with `authority` for 30 days.
    #[must_use]
    pub const fn new(authority: CertificateAuthority) -> Self {
        Self {
            authority,
            life: ONLINE_LIFE,
            admission: None,
            renews: None,
            observe: None,
        }
    }

    /// Renews only the certificates of nodes for which `renews` returns `true` at that time. Default: all.
    #[must_use]
    pub fn renew_only(mut self, renews: impl Fn(NodeId) -> bool + Send + Sync + 'static) -> Self {
        self.renews = Some(Box::new(renews));
        self
    }

    /// Reports each answered request to `observe`, which must be fast.
    #[must_use]
    pub fn observe(mut self, observe: impl Fn(Issuance<'_>) + Send + Sync + 'static) -> Self {
        self.observe = Some(Box::new(observe));
        self
    }

    /// Sets the validity period of issued certificates. Choose it short enough that a stolen key soon becomes
    /// useless, and several times longer than an outage that must pass without an operator's help.
    #[must_use]
    pub const fn life(mut self, life: Duration) -> Self {
        self.life = life;
        self
    }

    /// Lets nodes join with a token that `ledger` knows.
    ///
    /// Joining nodes receive the authorities of `identity`, which must be this node's own, and `gossip_key`.
    #[must_use]
    pub fn admit(
        mut self,
        ledger: Arc<dyn TokenLedger>,
        identity: IdentityWatch,
        gossip_key: Option<GossipKey>,
    ) -> Self {
        self.admission = Some(Admission {
            ledger,
            identity,
            gossip_key,
        });
        self
    }

    /// Fingerprint by which join tokens identify the authority.
    #[must_use]
    pub const fn fingerprint(&self) -> [u8; 32] {
        self.authority.fingerprint()
    }

    /// Registers [`Renew`], and [`Join`] if nodes are [admitted](Self::admit), with the router. Clear or drop
    /// the router to stop.
    pub fn serve(self, router: &Router) {
        let issuer = Arc::new(self);
        if let Some(admission) = issuer.admission.clone() {
            let joining = Arc::clone(&issuer);
            router.register::<Join, _, _>(move |caller, asked| {
                let issuer = Arc::clone(&joining);
                let admission = admission.clone();
                async move {
                    let life = Validity::from_now(issuer.life);
                    let answer = admission.admit(&issuer.authority, life, &asked).await;
                    let token = TokenId::of(issuer.authority.cluster(), &asked.secret);
                    let issued = answer.as_ref().map(|answer| &*answer.certificate);
                    let from = caller.rights.sender().and_then(|sender| sender.address);
                    issuance::report(
                        issuer.observer(),
                        Subject::Node(asked.node),
                        Some(token),
                        from,
                        issued,
                    );
                    answer
                }
            });
        }
        router.register::<Renew, _, _>(move |caller, asked| {
            let issuer = Arc::clone(&issuer);
            async move { issuer.renew(&caller, &asked) }
        });
    }

    /// Removes the methods that an issuer has registered: this node issues no certificates from now on.
    pub fn stop(router: &Router) {
        router.unregister::<Renew>();
        router.unregister::<Join>();
    }

    fn renew(&self, caller: &Caller, asked: &RenewRequest) -> Result<RenewResponse, Rejection> {
        let node = caller.peer.node;
        let subject = match caller.role {
            Some(Role::Node) => Subject::Node(node),
            Some(Role::Observer) => Subject::Observer(node),
            Some(Role::Operator | Role::Client) | None => {
                let text = "only members have their certificates renewed";
                return Err(Rejection::new(codes::ROLE_NOT_ALLOWED, text));
            }
        };
        let renewed = self.renew_for(node, subject.clone(), asked);
        let certificate = renewed.as_deref();
        issuance::report(self.observer(), subject, None, None, certificate);
        let certificate = renewed?;
        info!(node, "renewed a certificate");
        Ok(RenewResponse { certificate })
    }

    fn observer(&self) -> &issuance::Observe {
        self.observe.as_deref().unwrap_or(&|_| ())
    }

    fn renew_for(&self, node: NodeId, subject: Subject, asked: &RenewRequest) -> Result<String, Rejection> {
        if self.renews.as_ref().is_some_and(|renews| !renews(node)) {
            let text = format!("node {node} is not a member, and only certificates of members are renewed");
            return Err(Rejection::new(codes::NOT_A_MEMBER, text));
        }
        let name = CertificateName {
            cluster: self.authority.cluster(),
            subject,
        };
        self.authority
            .sign_request(&asked.request, name, Validity::from_now(self.life))
            .map_err(|error| error.explain().into())
    }
}

/// Reason why a certificate was not renewed. The one in use stays.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RenewError {
    /// No issuer returned a certificate. The renewer retries.
    NoIssuer {
        /// Issuer called last; 0 if none is known.
        node: NodeId,
        /// Error of that call.
        source: CallError,
    },
    /// All called members answered, and none of them issues certificates.
    NobodyIssues,
    /// The issued certificate does not verify on this node, for instance because the issuer's authority is
    /// not in `ca.pem`. Compare the authorities.
    Unusable(#[from] IdentityError),
}

explain! {
    impl RenewError -> &'static str {
        Self::NoIssuer { node, source } =>
            RENEWAL_FAILED("no issuer renewed the certificate; last error, from node {node}: ") because(source),
        Self::NobodyIssues => NO_ISSUER("none of the members that answered issues certificates"),
        Self::Unusable(error) => from(error, "the renewed certificate is not usable: "),
    }
}

/// Renews the certificate of one node before it expires.
pub struct Renewer {
    transport: Transport,
    identity: IdentityWatch,
    issuers: Box<dyn Fn() -> Vec<NodeId> + Send + Sync>,
}

impl fmt::Debug for Renewer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Renewer")
            .field("transport", &self.transport)
            .field("identity", &self.identity)
            .finish_non_exhaustive()
    }
}

impl Renewer {
    /// Creates a renewer for `identity`, which `transport` must use as well. `issuers` returns the nodes to
    /// ask at that time. It may include this node, and nodes that issue nothing.
    #[must_use]
    pub fn new(
        transport: Transport,
        identity: IdentityWatch,
        issuers: impl Fn() -> Vec<NodeId> + Send + Sync + 'static,
    ) -> Self {
        Self {
            transport,
            identity,
            issuers: Box::new(issuers),
        }
    }

    /// Renews each certificate at two thirds of its lifetime, plus a random share of a twenty-fourth, so that
    /// nodes certified together do not ask together. Never returns.
    ///
    /// Cancel safety: dropping it leaves either the earlier certificate or the new one.
    pub async fn run(self) {
        let mut backoff = Backoff::new(MIN_PAUSE, MAX_PAUSE);
        let share = random_bytes().map_or(0, u16::from_be_bytes);
        loop {
            let validity = self.identity.current().validity();
            let left = attempt_at(validity, share).saturating_sub(now());
            if !left.is_zero() {
                sleep(left.min(RECHECK)).await;
                continue;
            }
            let Err(error) = self.renew().await else {
                backoff.reset();
                continue;
            };
            self.report(validity, &error);
            sleep(backoff.pause()).await;
            if self.identity.current().is_expired() {
                backoff.grow_up_to(EXPIRED_PAUSE);
            } else {
                backoff.grow();
            }
        }
    }

    /// Logs a failed renewal, as a warning only once it is overdue: see [`remind_at`].
    fn report(&self, validity: Validity, error: &RenewError) {
        let node_id = self.transport.local().node;
        if matches!(error, RenewError::NobodyIssues) && !self.identity.current().is_expired() {
            // The cluster may have no issuer at all; then the daily reminder tells the operator what to do.
            debug!(node_id, %error, "this node's certificate is not renewed");
        } else if now() < remind_at(validity) {
            info!(node_id, %error, "cannot renew this node's certificate yet; trying again");
        } else {
            warn!(node_id, %error, "cannot renew this node's certificate; trying again");
        }
    }

    /// Renews the certificate immediately. It gets a new key, so that earlier copies of the files become useless. The key
    /// stays if a new one cannot be stored.
    ///
    /// If an operator has replaced the files in the meantime, those are loaded and the renewed certificate is
    /// discarded.
    ///
    /// # Errors
    /// [`RenewError`].
    pub async fn renew(&self) -> Result<(), RenewError> {
        let current = self.identity.current();
        if let Some(key) = on_other_thread(move || current.next_key()).await? {
            match self.renew_with(Some(key)).await {
                Err(RenewError::Unusable(IdentityError::Unwritable { .. })) => {}
                renewed => return renewed,
            }
        }
        self.renew_with(None).await
    }

    /// Obtains and installs a certificate for `key`, or else for the present key.
    async fn renew_with(&self, key: Option<SigningKey>) -> Result<(), RenewError> {
        let request = match &key {
            Some(key) => request::for_hosts(key, &self.identity.current().hosts())?,
            None => self.identity.current().request()?,
        };
        let asked = RenewRequest { request };
        let issuers = (self.issuers)();
        let mut failure = (!issuers.is_empty()).then_some(RenewError::NobodyIssues);
        for node in issuers {
            let ctx = CallCtx::timeout(ATTEMPT);
            match self.transport.call::<Renew>(node, &asked, ctx).await {
                Ok(answer) => {
                    let identity = self.identity.clone();
                    let install = move || match key {
                        Some(key) => identity.install_with_key(&answer.certificate, &key),
                        None => identity.install(&answer.certificate),
                    };
                    return on_other_thread(install).await;
                }
                Err(CallError::Rejected(rejection)) if rejection.code == codes::UNKNOWN_METHOD => {}
                Err(source) => failure = Some(RenewError::NoIssuer { node, source }),
            }
        }
        Err(failure.unwrap_or_else(|| RenewError::NoIssuer {
            node: 0,
            source: CallError::NotSent {
                cause: "no member is known yet".into(),
            },
        }))
    }
}

/// Runs `work` on another thread, since the disk may hang.
async fn on_other_thread<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, IdentityError> + Send + 'static,
) -> Result<T, RenewError> {
    let stopped = |_| RenewError::NoIssuer {
        node: 0,
        source: failures::shut_down(),
    };
    Ok(TaskGroup::current().blocking(work).await.map_err(stopped)??)
}
