//! Requests that change the membership.

use std::time::Duration;

use rivven_admin::{
    MemberChangedBody,
    internal::{Endpoint, endpoints},
};
use rivven_cluster::NodeId;

/// Change of the membership.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberAsk {
    /// Node to change.
    pub node: NodeId,
    /// Change to apply.
    pub action: MemberAction,
    /// Reason to apply the change although a safety check refuses it.
    pub force: Option<String>,
    /// Time that the asked node waits for the end of the change; at most 60 s.
    pub wait: Duration,
}

/// Kind of a membership change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberAction {
    /// Admits the node, with this role (`auto`, `voter` or `observer`) if one is given.
    Add {
        /// Role that overrides the one in the node's configuration.
        role: Option<&'static str>,
    },
    /// Removes the node permanently.
    Remove,
    /// Declares the data directory of the node lost, so that the node can return with an empty one.
    Replace,
    /// Makes the node a voter.
    Promote,
    /// Makes the node an observer, which never votes.
    Demote,
}

impl MemberAsk {
    /// Endpoint of the change, with its parameters.
    pub(super) fn endpoint(&self, plan: bool) -> Endpoint<MemberChangedBody> {
        let endpoint = match self.action {
            MemberAction::Add { .. } => endpoints::ADD_MEMBER,
            MemberAction::Remove => endpoints::REMOVE_MEMBER,
            MemberAction::Replace => endpoints::REPLACE_MEMBER,
            MemberAction::Promote => endpoints::PROMOTE_MEMBER,
            MemberAction::Demote => endpoints::DEMOTE_MEMBER,
        };
        let mut query = format!("plan={plan}&wait_ms={}", self.wait.as_millis());
        if let MemberAction::Add { role: Some(role) } = self.action {
            query.push_str(&format!("&role={role}"));
        }
        if let Some(reason) = &self.force {
            query.push_str(&format!("&force={}", percent_encoded(reason)));
        }
        endpoint.at(self.node).query(query)
    }
}

/// Percent-encodes text for a query (RFC 3986, section 2.1).
pub(crate) fn percent_encoded(text: &str) -> String {
    let mut encoded = String::new();
    for byte in text.bytes() {
        if byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) {
            encoded.push(char::from(byte));
        } else {
            encoded.push_str(&format!("%{byte:02X}"));
        }
    }
    encoded
}

#[cfg(test)]
mod tests {
    use hyper::Method;

    use super::*;

    #[test]
    fn a_reason_travels_as_it_was_written() {
        let ask = MemberAsk {
            node: 4,
            action: MemberAction::Remove,
            force: Some("sold & gone, 50 %é".into()),
            wait: Duration::from_secs(5),
        };
        let Endpoint { method, target, .. } = ask.endpoint(false);
        assert_eq!(method, Method::DELETE);
        assert_eq!(
            target,
            "/v1/members/4?plan=false&wait_ms=5000&force=sold%20%26%20gone%2C%2050%20%25%C3%A9"
        );
        let action = MemberAction::Add {
            role: Some("observer"),
        };
        let Endpoint { method, target, .. } = MemberAsk {
            action,
            force: None,
            ..ask
        }
        .endpoint(true);
        assert_eq!(method, Method::POST);
        assert_eq!(target, "/v1/members/4?plan=true&wait_ms=5000&role=observer");
    }
}
