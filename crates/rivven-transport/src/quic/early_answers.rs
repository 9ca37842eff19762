//! [`EarlyAnswers`]: answers that a node puts into its hello, before a client has made the calls.
//!
//! On each new connection, a client asks which cluster the node belongs to, and then who leads. With these answers in
//! the hello, it saves two round trips. A missing answer is no error, because the client then makes the call.

use std::{sync::Arc, time::Duration};

use bytes::{Buf as _, BufMut as _, Bytes};
use rivven_transport_rpc::{Caller, PeerIdentity, Router, TaskGroup};
use tokio::time::{Instant, timeout_at};
use tokio_util::task::AbortOnDropHandle;

use crate::identity::{Principal, Rights};

/// Size limit of the encoded answers in bytes. The addresses of about 50 members fit.
pub(super) const MAX_BYTES: usize = 3_500;

/// Bytes before each answer: the id of its method, and its length.
const HEAD_BYTES: usize = 2 + 2;

/// Longest time by which the handlers may delay a hello.
const HANDLER_TIMEOUT: Duration = Duration::from_millis(50);

/// Time after the hello in which its answers stand for calls.
const MAX_AGE: Duration = Duration::from_millis(250);

/// Encoded responses, each with the id of its method.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct EarlyAnswers(Vec<(u16, Bytes)>);

impl EarlyAnswers {
    /// Runs the handlers for `client`. They run on the runtime of `callers`, as for a call, so that a node whose program is
    /// blocked does not claim to lead.
    pub(super) async fn for_client(
        router: &Router,
        callers: &TaskGroup,
        peer: &PeerIdentity,
        client: &Arc<Principal>,
    ) -> Self {
        let role = client.access.transport_role();
        let deadline = Instant::now() + HANDLER_TIMEOUT;
        let caller = Caller {
            peer: peer.clone(),
            role: Some(role),
            rights: Rights::of(Arc::clone(client)),
            deadline,
            trace: None,
        };
        let router = router.clone();
        let mut methods = router.early_methods();
        methods.retain(|method| router.refuse(method, method.class, (role, false), 0).is_none());
        if methods.is_empty() {
            return Self::default();
        }
        let answering = async move {
            let mut answers = Self::default();
            for method in methods {
                if let Ok(answer) = router.begin(caller.clone(), (&method).into(), Bytes::new()).await {
                    answers.push_if_it_fits(method.id, answer);
                }
            }
            answers
        };
        let task = AbortOnDropHandle::new(callers.spawn(answering));
        match timeout_at(deadline, task).await {
            Ok(Ok(Some(answers))) => answers,
            Ok(Ok(None) | Err(_)) | Err(_) => Self::default(),
        }
    }

    /// Reads the answers at the start of `bytes`. `None` if they are missing or incomplete.
    pub(super) fn decode(mut bytes: &[u8]) -> Option<Self> {
        let mut answers = Self::default();
        for _ in 0..bytes.try_get_u8().ok()? {
            let method = bytes.try_get_u16().ok()?;
            let len = bytes.try_get_u16().ok()?;
            let answer = bytes.split_off(..usize::from(len))?;
            answers.push_if_it_fits(method, Bytes::copy_from_slice(answer));
        }
        Some(answers)
    }

    fn push_if_it_fits(&mut self, method: u16, answer: Bytes) {
        let used: usize = self.0.iter().map(|(_, answer)| HEAD_BYTES + answer.len()).sum();
        if self.0.len() < u8::MAX.into() && used + HEAD_BYTES + answer.len() < MAX_BYTES {
            self.0.push((method, answer));
        }
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        // `push_if_it_fits` keeps both numbers in range.
        out.put_u8(u8::try_from(self.0.len()).unwrap_or_default());
        for (method, answer) in &self.0 {
            out.put_u16(*method);
            out.put_u16(u16::try_from(answer.len()).unwrap_or_default());
            out.put_slice(answer);
        }
    }
}

/// Early answers of one connection that no call has used yet.
#[derive(Debug)]
pub(super) struct Unused {
    answers: EarlyAnswers,
    received: Instant,
}

impl Unused {
    pub(super) fn new(answers: EarlyAnswers) -> Self {
        Self {
            answers,
            received: Instant::now(),
        }
    }

    /// Removes the answer to `method`, unless it is too old.
    pub(super) fn take(&mut self, method: u16) -> Option<Bytes> {
        let at = self.answers.0.iter().position(|(id, _)| *id == method)?;
        let (_, answer) = self.answers.0.swap_remove(at);
        (self.received.elapsed() <= MAX_AGE).then_some(answer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answers(sizes: &[(u16, usize)]) -> EarlyAnswers {
        let mut answers = EarlyAnswers::default();
        for &(method, len) in sizes {
            answers.push_if_it_fits(method, vec![7; len].into());
        }
        answers
    }

    /// See `docs/formats/wire.md`.
    #[test]
    fn golden_vector() {
        let sent = answers(&[(0x0118, 2), (0x0242, 0)]);
        let mut bytes = Vec::new();
        sent.encode(&mut bytes);
        assert_eq!(bytes, [2, 1, 0x18, 0, 2, 7, 7, 2, 0x42, 0, 0]);
        assert_eq!(EarlyAnswers::decode(&bytes), Some(sent));
        for len in 0..bytes.len() {
            assert_eq!(EarlyAnswers::decode(&bytes[..len]), None, "{len} bytes");
        }
    }

    #[test]
    fn an_answer_that_is_too_large_does_not_displace_the_others() {
        assert_eq!(answers(&[(1, MAX_BYTES), (2, 8)]), answers(&[(2, 8)]));
    }

    #[tokio::test(start_paused = true)]
    async fn an_answer_serves_one_call_and_only_while_it_is_fresh() {
        let mut unused = Unused::new(answers(&[(1, 8), (2, 8)]));
        assert!(unused.take(1).is_some());
        assert_eq!(unused.take(1), None);
        tokio::time::advance(2 * MAX_AGE).await;
        assert_eq!(unused.take(2), None);
    }
}
