//! Handlers of a node for clients that wait for leaders.

use std::sync::Arc;

use rivven_cluster_metadata::published::Published;
use rivven_partition::{PartitionMap, internal::LeaderChanges};
use rivven_transport::{Rejection, Router};
use tokio::time::{Instant, timeout, timeout_at};

use super::{
    interest::Interest,
    leaders::TopicLeaders,
    wire::{ASK_WAIT, AskLeaders, Delta, FOLLOW_WAIT, FollowLeaders, Request},
};

/// Answers clients that ask for leaders.
pub fn serve(router: &Router, published: Arc<Published>) {
    router.serve(FollowLeaders, &published, follow);
    router.register::<AskLeaders, _, _>(move |_caller, (topic, seen)| {
        let published = Arc::clone(&published);
        async move {
            if let Some(seen) = seen {
                // After the time limit the answer is the unchanged state.
                let _ = timeout(ASK_WAIT, changed(&published, &topic, seen)).await;
            }
            Ok(published.read(|state| TopicLeaders::of(state.map(), topic)))
        }
    });
}

/// Changes for a client, once there are some. After the time limit the answer has only the generation.
pub(super) async fn follow(published: Arc<Published>, request: Request) -> Result<Option<Delta>, Rejection> {
    let mut interest = Interest::new(&request)?;
    let waits = request.waits;
    drop(request);
    let mut generation = published.subscribe();
    let deadline = Instant::now() + FOLLOW_WAIT;
    loop {
        let answer = published.read(|state| interest.answer(state.map()));
        let is_due = !waits || answer.as_ref().is_some_and(|delta| !delta.is_empty());
        // The sender is part of `published`, so only the time limit can fail.
        if is_due || Instant::now() >= deadline || timeout_at(deadline, generation.changed()).await.is_err() {
            return Ok(answer);
        }
    }
}

/// Completes when the leaders of `topic` may have changed since the generation `seen`.
async fn changed(published: &Published, topic: &str, seen: u64) {
    let concerns = |map: &PartitionMap| match map.topic(topic) {
        Some(topic) => map.leader_changes_since(seen, &[topic.id]) != Ok(LeaderChanges::default()),
        // The request does not tell whether the client knows of the deletion.
        None => !map
            .changes_since(seen)
            .is_ok_and(|changes| changes.topics.is_empty()),
    };
    let mut generation = published.subscribe();
    // The sender is part of `published`.
    let _ = generation
        .wait_for(|_| published.read(|state| concerns(state.map())))
        .await;
}
