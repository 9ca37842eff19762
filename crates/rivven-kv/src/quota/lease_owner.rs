//! Leases belong to the client that has created them.

use rivven_types::codes;

use crate::{KvCommand, KvQuotas, KvResponse, KvStore, LeaseId, Lifetime, Refusal};

impl KvCommand {
    /// Leases that must exist before the command, and that it uses.
    fn leases(&self) -> Vec<LeaseId> {
        if let Self::RenewLease { lease } | Self::RevokeLease { lease } = self {
            return vec![*lease];
        }
        let attached = |lifetime| match lifetime {
            Lifetime::Lease(lease) => Some(lease),
            Lifetime::Unlimited | Lifetime::Ttl(_) | Lifetime::Keep => None,
        };
        self.lifetimes().filter_map(attached).collect()
    }
}

impl KvStore {
    /// Same as [`Self::execute_for`] for an owner that may use certain keys only: leases of others would let it change
    /// when their keys are deleted.
    pub fn execute_for_restricted(
        &mut self,
        owner: &str,
        quotas: &KvQuotas,
        command: KvCommand,
    ) -> KvResponse {
        let mut leases = command.leases().into_iter();
        if let Err(refusal) = leases.try_for_each(|lease| self.check_lease_owner(owner, lease)) {
            return KvResponse::Refused(refusal);
        }
        self.execute_for(owner, quotas, command)
    }

    /// Checks that `owner` has created `lease`, unless that has ended.
    ///
    /// # Errors
    /// `lease-not-owned`.
    pub fn check_lease_owner(&self, owner: &str, lease: LeaseId) -> Result<(), Refusal> {
        match self.leases.get(lease) {
            Some((found, _)) if !self.owners.is_counted_as(owner, found.owner) => {
                let message = format!("lease {lease} belongs to another client; create one of your own");
                Err(Refusal::new(codes::LEASE_NOT_OWNED, message))
            }
            Some(_) | None => Ok(()),
        }
    }
}
