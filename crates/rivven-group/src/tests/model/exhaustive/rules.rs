//! The rules of ownership, and [`Owners`], which remembers what is needed to check them.

use std::collections::BTreeMap;

use super::{hashed::Hashed, process::Claim, store::Store};
use crate::{
    offsets::{commit_txn, puts},
    record::member_key,
    tests::model::GROUP,
    types::{MemberId, PartitionId},
};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Rule {
    /// At most one claim of a partition passes its check.
    OneOwner,
    /// Each claim has a higher token than all earlier claims of its partition.
    TokensRise,
    /// Once a partition has a new claim, no commit with a lower token is stored.
    NoStaleCommit,
}

impl Rule {
    pub(super) const ALL: &[Self] = &[Self::OneOwner, Self::TokensRise, Self::NoStaleCommit];
}

/// Latest owner of each partition.
#[derive(Clone, Default, Hash)]
pub(super) struct Owners(BTreeMap<PartitionId, Owner>);

#[derive(Clone, Hash)]
struct Owner {
    member: Hashed<MemberId>,
    token: u64,
    /// Last revision of the member's record that permitted a commit. Such a commit may still be on its way.
    permitted_at: Option<u64>,
}

impl Owners {
    /// Notes a new claim, and tries the last commit that the former owner can have sent.
    ///
    /// One try suffices: a commit that fails here fails for ever, because revisions only rise.
    pub(super) fn handle_claim(
        &mut self,
        store: &Store,
        member: &Hashed<MemberId>,
        claim: Claim,
    ) -> Result<(), Rule> {
        let owner = Owner {
            member: member.clone(),
            token: claim.token,
            permitted_at: None,
        };
        if let Some(former) = self.0.insert(claim.partition, owner) {
            if former.token >= claim.token {
                return Err(Rule::TokensRise);
            }
            if former.can_commit(store, claim.partition) {
                return Err(Rule::NoStaleCommit);
            }
        }
        self.handle_store(store)
    }

    /// Notes which owners may commit, and checks that no record permits a commit with a lower token.
    pub(super) fn handle_store(&mut self, store: &Store) -> Result<(), Rule> {
        for (partition, owner) in &mut self.0 {
            for stored in &store.members {
                let Some(id) = &stored.record.id else { continue };
                let permits = |token| stored.record.may_commit(id, token, partition);
                if (0..owner.token).any(permits) {
                    return Err(Rule::NoStaleCommit);
                }
                if *id == owner.member.id && permits(owner.token) {
                    owner.permitted_at = Some(stored.revision);
                }
            }
        }
        Ok(())
    }
}

impl Owner {
    fn can_commit(&self, store: &Store, partition: PartitionId) -> bool {
        self.permitted_at.is_some_and(|revision| {
            let key = member_key(GROUP, &self.member.name);
            let puts = puts(GROUP, &[(partition, self.token.into())]).unwrap();
            store.after(commit_txn(&key, revision, &puts)).is_some()
        })
    }
}
