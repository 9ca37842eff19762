//! Join tokens: a new node obtains its certificate with one, from a member that is an issuer.

mod issued;
mod ledger;

use std::{
    collections::BTreeSet,
    path::Path,
    sync::{Arc, Mutex},
    time::Duration,
};

use futures_util::future::join_all;
use rivven_cluster_client::WriteError;
use rivven_cluster_metadata::{join_tokens::TokenCommand, published::Published};
use rivven_cluster_runtime::{ProblemKind, certificates, context::Context, raft_handle::RaftHandle};
use rivven_transport::{
    CallCtx, Rejection, Router, TaskGroup,
    datagram::GossipKey,
    identity::{IdentityError, IdentityWatch, RELOAD_INTERVAL},
    issuer::{Issuer, Renewer},
    join::{JoinToken, MAX_ADDRESSES, MakeTokenError, TOKEN_LIFE, TokenRefusal, TokenSpec},
    methods,
};
use rivven_transport_rpc::internal::unix_ms;
use rivven_types::{Explain as _, NodeId, PeerAddr, explain, internal::lock};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use self::ledger::Ledger;

pub use issued::{join_tokens, revoke_join_token};

/// Timeout for a member to answer whether it is an issuer.
const ASK_TIMEOUT: Duration = Duration::from_secs(2);

/// Timeout for recording a token.
///
/// Shorter than that of `rivven-node` for a request, which so learns the cause.
const ISSUE_TIMEOUT: Duration = Duration::from_secs(8);

/// Answer of an issuer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct IssuerView {
    /// SHA-256 of its authority's certificate.
    authority: [u8; 32],
    address: PeerAddr,
}

methods! {
    /// Call that asks a member whether it is an issuer, for which authority, and at which address.
    AskIssuer = 0x0204, "cluster.issuer", Control, 16 => 512, () => IssuerView;
}

/// Failure to create a join token. No token is valid unless the error says otherwise.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum JoinTokenError {
    /// No reachable member issues certificates. Configure one as an issuer.
    NoIssuer,
    /// The requested lifetime is out of range.
    Life {
        /// Requested lifetime.
        asked: Duration,
    },
    /// The token cannot represent the node, or the system provided no randomness.
    #[error(transparent)]
    Make(#[from] MakeTokenError),
    /// This node does not know the address at which joining nodes could reach it. Configure one.
    NoAddress,
    /// The token ledger refused the token.
    #[error(transparent)]
    Refused(TokenRefusal),
    /// The cluster is not founded yet, and this node is no issuer. Before founding, only an issuer can create tokens.
    NotReady {
        /// Condition that the node waits for.
        cause: String,
    },
    /// The token could not be recorded. Even if it was, it is lost: create another one.
    #[error(transparent)]
    Write(#[from] WriteError),
}

explain! {
    impl JoinTokenError -> &str {
        Self::NoIssuer => NO_ISSUER("no member that can be reached issues certificates")
            remedy(
                "give one of them the authority's key with `cluster.tls.issuer.ca_key`, or make \
                 certificates by hand with `rivven-node cert issue`",
            ),
        Self::Life { asked } => JOIN_TOKEN_LIFE("a join token lives for 1 minute to 7 days, not {asked:?}")
            remedy("ask for a life in between"),
        Self::Make(error) => from(error),
        Self::NoAddress => NO_ADDRESS("this node does not know how others reach it")
            remedy("set `cluster.advertise_address`, or ask after a peer has connected"),
        Self::Refused(refusal) => from(refusal),
        Self::NotReady { cause } => NOT_READY("the cluster is not founded yet ({cause})")
            remedy("ask the member that issues certificates itself, which can let founders join"),
        Self::Write(error) => from(error),
    }
}

/// Join tokens of this node, and the issuers that accept them.
#[derive(Debug)]
pub struct JoinTokens {
    raft: Arc<RaftHandle>,
    context: Arc<Context>,
    published: Arc<Published>,
    ledger: Arc<Ledger>,
    router: Router,
    /// First gossip key, which joining nodes receive.
    first_key: Option<GossipKey>,
    /// SHA-256 of the certificate authority that this node issues for, if it is an issuer.
    authority: Mutex<Option<[u8; 32]>>,
}

impl JoinTokens {
    /// Starts issuing certificates with `issuer`, if this node is one.
    ///
    /// Joining nodes receive `first_key`, if the cluster has one, and fetch the current key over QUIC.
    pub fn serve(
        router: &Router,
        (issuer, first_key): (Option<Issuer>, Option<GossipKey>),
        raft: &Arc<RaftHandle>,
        context: &Arc<Context>,
        published: &Arc<Published>,
    ) -> Arc<Self> {
        // Weak, since Raft owns the router that holds the handlers.
        let ledger = Arc::new(Ledger::new(Arc::downgrade(raft), &context.config.tls_dir));
        let tokens = Arc::new(Self {
            raft: Arc::clone(raft),
            context: Arc::clone(context),
            published: Arc::clone(published),
            ledger,
            router: router.clone(),
            first_key,
            authority: Mutex::default(),
        });
        tokens.issue_with(issuer);
        if context.config.issuer.is_some() {
            let weak = Arc::downgrade(&tokens);
            router.register::<AskIssuer, _, _>(move |_, ()| {
                let view = weak.upgrade().and_then(|tokens| tokens.own_view()?.ok());
                async move { view.ok_or_else(no_address) }
            });
        }
        tokens
    }

    /// Issues certificates with `issuer` from now on, or none.
    fn issue_with(&self, issuer: Option<Issuer>) {
        *lock(&self.authority) = issuer.as_ref().map(Issuer::fingerprint);
        let Some(issuer) = issuer else {
            return Issuer::stop(&self.router);
        };
        let members = Arc::downgrade(&self.raft);
        let audit = self.context.audit.clone();
        issuer
            .renew_only(move |node| members.upgrade().is_some_and(|raft| raft.is_renewed(node)))
            .observe(move |issuance| audit.issued(issuance))
            .admit(
                Arc::<Ledger>::clone(&self.ledger),
                self.context.identity.clone(),
                self.first_key.clone(),
            )
            .serve(&self.router);
    }

    /// SHA-256 of the authority that this node issues certificates for.
    pub(crate) fn authority(&self) -> Option<[u8; 32]> {
        *lock(&self.authority)
    }

    /// Certificate and authorities of this node.
    pub(crate) fn identity(&self) -> &IdentityWatch {
        &self.context.identity
    }

    /// File with the authority's key, if this node is configured as an issuer.
    pub(crate) fn key_file(&self) -> Option<&Path> {
        let issuer = self.context.config.issuer.as_ref();
        issuer.map(|issuer| issuer.ca_key.as_path())
    }

    /// Reads the authority's key whenever it may have changed, because a new authority replaces the earlier one. Never
    /// returns.
    pub async fn follow_key(self: Arc<Self>, tasks: TaskGroup) {
        let mut identity = self.identity().subscribe();
        let mut trusted = identity.borrow().trusted();
        loop {
            let latest = identity.borrow_and_update().trusted();
            if trusted != latest {
                self.context.audit.trusts(&latest);
                trusted = latest;
            }
            if self.context.config.issuer.is_some() {
                // On another thread, since the disk may hang.
                let this = Arc::clone(&self);
                let _ = tasks.blocking(move || this.read_key()).await;
            }
            // Fails only when the node stops.
            let _ = timeout(RELOAD_INTERVAL, identity.changed()).await;
        }
    }

    /// Issues certificates with the key that is in the file now, if this node is configured as an issuer.
    pub(crate) fn read_key(&self) {
        let context = &self.context;
        let Some(settings) = &context.config.issuer else {
            return;
        };
        let problem = match certificates::load_issuer(&context.config, &context.identity.current()) {
            Ok(issuer) => {
                if issuer.as_ref().map(Issuer::fingerprint) != self.authority() {
                    let node_id = context.local.node;
                    tracing::info!(node_id, "this node issues certificates of another authority now");
                    self.issue_with(issuer);
                }
                None
            }
            Err(IdentityError::KeyMismatch { .. }) => {
                self.issue_with(None);
                Some(certificates::untrusted_key(&settings.ca_key))
            }
            // The key in use stays, for instance while the file is replaced.
            Err(_) => None,
        };
        context.problems.note(ProblemKind::IssuerKeyUntrusted, problem);
    }

    /// Task that renews the certificate of this node.
    pub fn renewer(self: &Arc<Self>) -> Renewer {
        let this = Arc::clone(self);
        let context = &self.context;
        let known = move || this.known_nodes().into_iter().collect();
        Renewer::new(context.transport.clone(), context.identity.clone(), known)
    }

    /// Creates a token with which `node` obtains a certificate.
    ///
    /// # Errors
    /// This node issues no certificates, `life` is out of range, or the token was not recorded.
    pub async fn make(&self, node: NodeId, life: Duration) -> Result<JoinToken, JoinTokenError> {
        if !(TOKEN_LIFE.0..=TOKEN_LIFE.1).contains(&life) {
            return Err(JoinTokenError::Life { asked: life });
        }
        let local = &self.context.local;
        let founded = self.raft.is_initialized();
        let views = if founded {
            self.issuers().await?
        } else {
            let own = self.own_view().ok_or_else(|| JoinTokenError::NotReady {
                cause: self.context.waiting_for(),
            })?;
            vec![own?]
        };
        let first = views.first().ok_or(JoinTokenError::NoIssuer)?;
        let authority = first.authority;
        let same = views.iter().filter(|view| view.authority == authority);
        let now_s = unix_ms() / 1_000;
        let token = JoinToken::generate(TokenSpec {
            cluster: local.cluster,
            authority,
            node,
            expires_s: now_s.saturating_add(life.as_secs()),
            addresses: same
                .map(|view| view.address.clone())
                .take(MAX_ADDRESSES)
                .collect(),
        })?;
        let token = token.with_founders(self.context.config.founding.count());
        self.record(&token, now_s, founded).await?;
        tracing::info!(node_id = local.node, joins = node, token = %token.id(), "made a join token");
        Ok(token)
    }

    /// Records `token` in the replicated state, or before the founding in this process.
    async fn record(&self, token: &JoinToken, now_s: u64, founded: bool) -> Result<(), JoinTokenError> {
        let id = token.id();
        let node = token.node();
        let expires_s = token.expires_s();
        if !founded {
            return self
                .ledger
                .issue_here(id, node, expires_s)
                .map_err(JoinTokenError::Refused);
        }
        let command = TokenCommand::Issue {
            token: id,
            node,
            expires_s,
            now_s,
        };
        let issued = self.raft.propose_tokens(command, ISSUE_TIMEOUT).await?;
        issued.map_err(JoinTokenError::Refused)
    }

    /// Issuer information of this node, if it is an issuer.
    fn own_view(&self) -> Option<Result<IssuerView, JoinTokenError>> {
        let authority = self.authority()?;
        let address = self
            .context
            .address_for_joining()
            .ok_or(JoinTokenError::NoAddress);
        Some(address.map(|address| IssuerView { authority, address }))
    }

    /// Issuers that answer and whose authority this node trusts, this node first.
    async fn issuers(&self) -> Result<Vec<IssuerView>, JoinTokenError> {
        let mut others = self.known_nodes();
        let context = &self.context;
        others.remove(&context.local.node);
        let asked = others.into_iter().map(|node| {
            let ctx = CallCtx::timeout(ASK_TIMEOUT);
            context.transport.call::<AskIssuer>(node, &(), ctx)
        });
        let identity = context.identity.current();
        // A token pins its authority permanently, so the node checks it against its own trusted authorities.
        let others = join_all(asked)
            .await
            .into_iter()
            .flatten()
            .filter(|view| identity.trusts(&view.authority));
        let own = self.own_view();
        let views: Vec<IssuerView> = own.iter().flatten().cloned().chain(others).collect();
        match own {
            // A missing own address matters only if there is no other issuer.
            Some(Err(error)) if views.is_empty() => Err(error),
            _ => Ok(views),
        }
    }

    /// Ids of all known nodes, including this one.
    fn known_nodes(&self) -> BTreeSet<NodeId> {
        let context = &self.context;
        let mut nodes = context.contacts();
        nodes.insert(context.local.node);
        nodes.extend(context.swim.members().iter().map(|member| member.node));
        self.published
            .read(|state| nodes.extend(state.map().nodes().map(|node| node.registration.node)));
        nodes
    }
}

fn no_address() -> Rejection {
    JoinTokenError::NoAddress.explain().into()
}
