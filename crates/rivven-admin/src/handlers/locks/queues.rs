//! Reads of who holds locks or leads elections, and who waits.

use data_encoding::BASE64;
use rivven_cluster::locks::LockContender;
use rivven_cluster_client::kv::{QueueKeys, QueueKind};

use crate::{
    api::{ElectionsBody, LocksBody, QueueBody, QueueEntryBody},
    error::ApiError,
    handlers::{
        Call, Rules,
        keys::{MAX_LIST_BYTES, page_size},
        operation::operation,
    },
    query::field::parameters,
};

operation! {
    /// Read who holds a lock, and who waits for it.
    LockHolder {
        /// Name of the lock.
        name: String,
    }
    GET "/v1/locks/{*name}" -> QueueBody;
    tag: Locks, needs: ReadKeys, cost: CORE_READ, audit: "key.read";
    answer: holder, rules: |request, rules| queue_rules(QueueKind::Lock, &request.name, rules)
}

async fn holder(LockHolder { name }: LockHolder, call: Call) -> Result<QueueBody, ApiError> {
    let queue = QueueKeys::new(QueueKind::Lock, &name)?;
    let contenders = queue.contenders(&call.kv()).await?;
    Ok(queue_body(name, &contenders))
}

/// Requires the permission for the keys of a queue, and returns them.
pub(super) fn queue_rules(kind: QueueKind, name: &str, rules: &mut Rules) -> Result<QueueKeys, ApiError> {
    let queue = QueueKeys::new(kind, name)?;
    rules.keys = queue.prefix().to_owned();
    Ok(queue)
}

parameters! {
    /// Page of a listing of locks or elections.
    QueuePage {
        /// Maximum number of names. Default: 100; at most 1,000.
        limit: Option<usize>,
        /// Prefix of the names. Default: all names.
        prefix: Option<String>,
        /// Last name of the previous page.
        start_after: Option<String>,
    }
}

operation! {
    /// List a page of the locks, with their holders and waiters.
    Locks {
        /// Prefix and page.
        page: QueuePage,
    }
    GET "/v1/locks" -> LocksBody;
    tag: Locks, needs: ReadKeys, cost: CORE_READ, audit: "key.read";
    answer: locks, rules: |request, rules| request.page.rules(QueueKind::Lock, rules)
}

async fn locks(Locks { page }: Locks, call: Call) -> Result<LocksBody, ApiError> {
    page.read(QueueKind::Lock, &call).await
}

operation! {
    /// List a page of the elections, with their leaders and other candidates.
    Elections {
        /// Prefix and page.
        page: QueuePage,
    }
    GET "/v1/elections" -> ElectionsBody;
    tag: Locks, needs: ReadKeys, cost: CORE_READ, audit: "key.read";
    answer: elections, rules: |request, rules| request.page.rules(QueueKind::Election, rules)
}

async fn elections(Elections { page }: Elections, call: Call) -> Result<ElectionsBody, ApiError> {
    let found = page.read(QueueKind::Election, &call).await?;
    Ok(ElectionsBody {
        elections: found.locks,
        more: found.more,
    })
}

impl QueuePage {
    fn rules(&self, kind: QueueKind, rules: &mut Rules) -> Result<(), ApiError> {
        rules.keys = kind.key_prefix(self.prefix.as_deref().unwrap_or_default())?;
        Ok(())
    }

    async fn read(&self, kind: QueueKind, call: &Call) -> Result<LocksBody, ApiError> {
        let prefix = self.prefix.as_deref().unwrap_or_default();
        let after = self.start_after.as_deref();
        let found = kind
            .list(&call.kv(), prefix, after, page_size(self.limit))
            .await?;
        let locks = found.locks.into_iter();
        Ok(LocksBody {
            locks: locks
                .map(|lock| queue_body(lock.name, &lock.contenders))
                .collect(),
            more: found.more,
        })
    }
}

fn queue_body(name: String, contenders: &[LockContender]) -> QueueBody {
    let count = fitting(contenders.iter().map(bytes_of));
    let entries = |is_holder: bool| -> Vec<QueueEntryBody> {
        let shown = contenders.iter().take(count);
        shown
            .filter(|one| one.is_holder == is_holder)
            .map(entry_body)
            .collect()
    };
    let holders = entries(true);
    QueueBody {
        name,
        token: holders.first().map(|first| first.token),
        value_base64: holders.first().map(|first| first.value_base64.clone()),
        holders,
        waiters: entries(false),
        more: count < contenders.len(),
    }
}

fn entry_body(contender: &LockContender) -> QueueEntryBody {
    QueueEntryBody {
        key: contender.key.clone(),
        token: contender.token,
        value_base64: BASE64.encode(&contender.value),
        lease: contender.lease.map(|lease| lease.0),
        max_holders: contender.max_holders,
    }
}

fn bytes_of(contender: &LockContender) -> usize {
    contender.key.len() + contender.value.len()
}

/// Number of items with these `sizes` that fit into one answer. The first one always does.
fn fitting(sizes: impl Iterator<Item = usize>) -> usize {
    let mut bytes = 0;
    let fits = sizes.enumerate().take_while(|(index, size)| {
        bytes += size;
        *index == 0 || bytes <= MAX_LIST_BYTES
    });
    fits.count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_has_a_limited_size_and_at_least_one_item() {
        let half = MAX_LIST_BYTES / 2;
        for (sizes, count) in [(vec![], 0), (vec![half, half, 1], 2), (vec![3 * half, 1], 1)] {
            assert_eq!(fitting(sizes.into_iter()), count);
        }
    }
}
