//! Asks members one after another to admit a joining node. If a member is slow to answer, the next member is asked in
//! parallel. A member that is cut off from its leader therefore delays the join only briefly.

use std::time::Duration;

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use rivven_raft_client::MemberError;
use rivven_types::NodeId;
use tokio::time::timeout;

/// Time without an answer after which the next contact is asked too.
const HEDGE_DELAY: Duration = Duration::from_secs(1);

/// Asks the `contacts` of one group, in order, to admit a node.
///
/// Returns the first contact that admits or refuses the node, with its answer. If all contacts fail, returns the
/// contact that failed last, with its error. Returns `None` if `contacts` is empty.
pub async fn ask_in_turn<F: Future<Output = Result<(), MemberError>>>(
    contacts: Vec<NodeId>,
    ask: impl Fn(NodeId) -> F,
) -> Option<(NodeId, Result<(), MemberError>)> {
    let mut contacts = contacts.into_iter();
    let mut asked = FuturesUnordered::new();
    let mut last = None;
    loop {
        if let Some(contact) = contacts.next() {
            let answer = ask(contact);
            asked.push(async move { (contact, answer.await) });
        }
        match timeout(HEDGE_DELAY, asked.next()).await {
            // A refusal comes from replicated state, so other members would refuse as well.
            Ok(Some(answer @ (_, Ok(()) | Err(MemberError::Refused(_))))) => return Some(answer),
            Ok(Some(failed)) => last = Some(failed),
            Ok(None) => return last,
            Err(_late) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{Instant, sleep};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_silent_contact_delays_the_next_by_a_second_and_a_failing_one_not_at_all() {
        let ask = async |contact| {
            sleep(Duration::from_secs(if contact == 1 { 9 } else { 0 })).await;
            let cause = String::new();
            (contact == 3).then_some(()).ok_or(MemberError::Unknown { cause })
        };
        for (contacts, expected) in [(vec![1, 2, 3, 4], (3, true, 1)), (vec![1, 2], (1, false, 9))] {
            let begun = Instant::now();
            let (contact, answer) = ask_in_turn(contacts, ask).await.unwrap();
            assert_eq!((contact, answer.is_ok(), begun.elapsed().as_secs()), expected);
        }
        assert!(ask_in_turn(Vec::new(), ask).await.is_none());
    }
}
