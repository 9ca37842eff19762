//! [`FindingCommand`]: the command of a finding, and where it runs.

/// Command that resolves a finding, or shows more of it. `{node}` stands for the id of the node concerned. In the
/// commands of a [`ProblemKind`](crate::ProblemKind), `{data_dir}`, `{audit_dir}`, `{backup_dir}` and `{ca_key}`
/// stand for its paths.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FindingCommand {
    /// Command that works on any machine.
    Anywhere(&'static str),
    /// Runs on the machine of the node concerned.
    OnNode(&'static str),
    /// Runs on the machine with the key of the certificate authority.
    OnAuthority(&'static str),
}
