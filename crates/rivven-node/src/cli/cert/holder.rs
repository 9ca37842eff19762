//! Arguments that name the holder of a certificate.

use clap::Args;
use rivven_cluster::NodeId;
use rivven_transport::identity::{Label, Subject};

/// Holder of a certificate.
#[derive(Clone, Debug, Args)]
#[group(required = true, multiple = false)]
pub(crate) struct HolderArgs {
    /// Id of a node.
    #[arg(long, value_name = "ID")]
    node: Option<NodeId>,
    /// Name of a client program: 1 to 64 characters from a-z, 0-9, `.`, `_` and `-`.
    #[arg(long, value_name = "NAME", value_parser = label)]
    client: Option<Label>,
    /// Name of an operator, a person or program that administers the cluster. Allows the same characters as --client.
    #[arg(long, value_name = "NAME", value_parser = label)]
    operator: Option<Label>,
}

impl HolderArgs {
    /// Holder of the certificate. The command line parser ensures that exactly one is named.
    pub(crate) fn subject(self) -> Option<Subject> {
        let client = self.client.map(Subject::Client);
        let operator = self.operator.map(Subject::Operator);
        self.node.map(Subject::Node).or(client).or(operator)
    }
}

/// Key prefix of a permission; `*` stands for all keys.
///
/// An empty text is refused: it is more often a variable without a value than a decision to grant everything.
pub(crate) fn key_prefix(text: &str) -> Result<String, String> {
    match text {
        "" => Err("an empty prefix would grant all keys; write '*' if you mean that".to_owned()),
        "*" => Ok(String::new()),
        prefix => Ok(prefix.to_owned()),
    }
}

pub(crate) fn label(text: &str) -> Result<Label, String> {
    Label::new(text)
        .map_err(|_| format!("`{text}` is not a name; write 1 to 64 of a-z, 0-9, `.`, `_` and `-`"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_keys_are_granted_on_purpose_only() {
        assert_eq!(key_prefix("jobs/").as_deref(), Ok("jobs/"));
        assert_eq!(key_prefix("*").as_deref(), Ok(""));
        assert!(key_prefix("").unwrap_err().contains("'*'"));
    }
}
