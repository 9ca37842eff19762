//! Single steps of a member, for servers that speak another protocol to their consumers.
#![allow(
    clippy::missing_errors_doc,
    reason = "`Group` describes the errors of all methods"
)]

use std::time::Duration;

use rivven_cluster::monitoring::unix_ms;

use crate::{
    error::GroupError,
    groups::Group,
    offsets::{Committer, MAX_TXN_OPS, puts},
    record::Record,
    types::{Assignment, MemberId, Offset, PartitionId, Subscription},
    wire::{Answer, Request, Step},
};

/// Time limit of a step.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Time after which a step is also sent through another node.
const HEDGE_DELAY: Duration = Duration::from_millis(500);

/// Single steps for *protocol fronts*: servers that offer groups through another protocol. The steps follow KIP-848.
/// They keep no state, so any node can serve any consumer. Programs that do the work themselves use [`Group::join`].
impl Group {
    /// Sends one heartbeat for `member`, and returns its whole assignment without waiting for a change.
    ///
    /// | Argument | Meaning |
    /// |---|---|
    /// | `epoch` | that of the last assignment that the consumer has seen. 0 joins, and says that it owns nothing |
    /// | `subscription` | required to join. Later it changes the topics, but no timeout; `None` keeps them |
    /// | `owned` | partitions that the consumer works on. A revoked one moves once it is missing here; `None` confirms nothing |
    ///
    /// After [`GroupError::Fenced`] or [`GroupError::UnknownMember`], the consumer must give up all partitions and join
    /// again. The consumer must also give them up on its own before its session ends, because the group fences only its
    /// commits.
    pub async fn heartbeat(
        &self,
        member: &MemberId,
        epoch: u32,
        subscription: Option<&Subscription>,
        owned: Option<&[PartitionId]>,
    ) -> Result<Assignment, GroupError> {
        let answer = match (epoch, subscription) {
            (0, Some(subscription)) => {
                let join = |replaces| Step::Join {
                    // The time only has to order the joins of one consumer. A clock that is behind merely delays the
                    // next join.
                    attempt: unix_ms(),
                    replaces,
                    subscription: subscription.clone(),
                };
                match self.step(member, join(None)).await? {
                    Answer::Taken(other) => self.step(member, join(Some(other))).await?,
                    answer => answer,
                }
            }
            (0, None) => {
                let cause = "a heartbeat with the epoch 0 joins the group; give it a subscription".into();
                return Err(GroupError::Invalid { cause });
            }
            (epoch, subscription) => {
                let renew = Step::Renew {
                    epoch,
                    owned: owned.map(<[_]>::to_vec),
                    sources: subscription.map(|subscription| subscription.sources.clone()),
                    wants_assignment: true,
                };
                self.step(member, renew).await?
            }
        };
        match answer {
            Answer::Assigned(assignment) => Ok(assignment),
            Answer::Taken(_) => Err(GroupError::NameInUse),
            Answer::Replaced => Err(GroupError::Replaced),
            Answer::Evicted => Err(GroupError::Evicted),
            Answer::Unknown => Err(GroupError::UnknownMember),
            Answer::Full(cause) => Err(GroupError::Limit { cause }),
            Answer::Fenced | Answer::Unchanged | Answer::Left => Err(GroupError::Fenced),
        }
    }

    /// Ends the session of `member`, which must have stopped working on all partitions. With `keeps_share`, its
    /// partitions wait one session for a successor of the same name. Succeeds if the member does not exist.
    pub async fn leave(&self, member: &MemberId, keeps_share: bool) -> Result<(), GroupError> {
        self.step(member, Step::Leave { keeps_share }).await.map(drop)
    }

    /// Stores offsets for `member`, which has seen `epoch`. Each chunk of 128 offsets is checked and stored atomically.
    ///
    /// Fails with [`GroupError::Fenced`] unless the member has owned each partition continuously since that epoch.
    /// Partitions that are being revoked still count as owned.
    pub async fn commit(
        &self,
        member: &MemberId,
        epoch: u32,
        offsets: &[(PartitionId, Offset)],
    ) -> Result<(), GroupError> {
        member.check()?;
        let committer = Committer::new(&self.link.kv, &self.name, member);
        let permit = |record: &Record| {
            if !record.is_of(&member.id) {
                return Err(GroupError::UnknownMember);
            }
            let owns_all = |stamp| {
                offsets
                    .iter()
                    .all(|(at, _)| record.may_commit(&member.id, stamp, at))
            };
            record
                .stamp_of(epoch)
                .is_some_and(owns_all)
                .then_some(())
                .ok_or(GroupError::Fenced)
        };
        for puts in puts(&self.name, offsets)?.chunks(MAX_TXN_OPS) {
            committer.commit(puts, permit).await?;
        }
        Ok(())
    }

    pub(crate) async fn step(&self, member: &MemberId, step: Step) -> Result<Answer, GroupError> {
        let mut request = Request::new(&self.name, member, step);
        if let Some(caller) = self.link.rights.sender() {
            request.client = Some(caller.name.clone());
            request.host = caller.address.map(|address| address.to_string());
        }
        self.link.send(&request, HEDGE_DELAY, TIMEOUT).await
    }
}
