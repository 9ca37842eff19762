//! Join tokens in the replicated state: issued and consumed in the same order on all nodes.

use rivven_transport::join::{KeyHash, TokenBook, TokenId, TokenRefusal};
use rivven_types::NodeId;
use serde::{Deserialize, Serialize};

/// Change of the tokens. Contains the proposer's time, so that every node applies the same.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TokenCommand {
    /// Records a new token.
    Issue {
        /// Id of the token.
        token: TokenId,
        /// Node that may join with it.
        node: NodeId,
        /// End of its life, in seconds since 1 January 1970.
        expires_s: u64,
        /// Time of the proposer, in seconds since 1 January 1970.
        now_s: u64,
    },
    /// Uses a token up.
    Spend {
        /// Id of the token.
        token: TokenId,
        /// Node that presents it.
        node: NodeId,
        /// Key that the node wants certified.
        key: KeyHash,
        /// Time of the proposer, in seconds since 1 January 1970.
        now_s: u64,
    },
    /// Needs level 3 of the feature `rivven`.
    Revoke {
        /// Id of the token.
        token: TokenId,
    },
}

impl TokenCommand {
    /// Level of the feature `rivven` that the command needs; 0 for none.
    pub(crate) const fn level(&self) -> u32 {
        match self {
            Self::Issue { .. } | Self::Spend { .. } => 0,
            Self::Revoke { .. } => 3,
        }
    }
}

/// Applies `command`. A refused command at most deletes expired tokens.
pub(crate) fn apply(book: &mut TokenBook, command: TokenCommand) -> Result<(), TokenRefusal> {
    match command {
        TokenCommand::Issue {
            token,
            node,
            expires_s,
            now_s,
        } => book.issue(token, node, expires_s, now_s),
        TokenCommand::Spend {
            token,
            node,
            key,
            now_s,
        } => book.spend(token, node, key, now_s),
        TokenCommand::Revoke { token } => book.revoke(token),
    }
}
