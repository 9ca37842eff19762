//! Answers whose rest the caller has not requested yet.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use bytes::{Bytes, BytesMut};
use futures_util::FutureExt as _;
use http_body_util::BodyExt as _;
use hyper::{Response, header::CONTENT_LENGTH};
use rivven_cluster::membership::InstanceId;
use rivven_types::codes;
use tokio::{
    task::JoinSet,
    time::{Instant, sleep, timeout, timeout_at},
};

use super::wire::{AnswerPart, MAX_PART_BYTES, RemoteAnswer, header_list};
use crate::{
    error::{ApiError, Body},
    pieces::PIECE_BYTES,
};

/// Maximum number of partly sent answers of a node: the watches and backups that it serves, and some more.
const MAX_UNFINISHED_ANSWERS: usize = 96;

/// Maximum number of partly sent answers per caller.
const MAX_PER_CALLER: usize = 8;

/// Time after which a partly sent answer is dropped if its next part is not requested.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// Longest wait for the next bytes of an answer. Then the part is empty, and the caller requests another one.
const PART_TIMEOUT: Duration = Duration::from_secs(10);

/// Longest wait for further pieces of a long answer, to fill a part. Each part costs the caller a round trip.
const FILL_TIMEOUT: Duration = Duration::from_secs(1);

/// Process that requested an answer, and the number of the answer.
type Key = (InstanceId, u64);

/// Answers of a node that were sent in part.
#[derive(Default)]
pub(super) struct PartialResponses(Mutex<Table>);

#[derive(Default)]
struct Table {
    answers: BTreeMap<Key, PartialResponse>,
    last_number: u64,
}

struct PartialResponse {
    rest: Rest,
    /// Task that removes the answer after [`IDLE_TIMEOUT`]. Ends with the answer.
    _expiry: JoinSet<()>,
}

/// Part of an answer that was not sent yet.
struct Rest {
    /// Bytes that were taken from `body` and did not fit into the last part.
    taken: Bytes,
    body: Body,
    /// True if the last frame was a full piece, which another one follows without a wait.
    is_flowing: bool,
    /// Bytes that are missing from the announced length. A caller that has all bytes need not ask for the end.
    unsent: Option<u64>,
}

impl PartialResponses {
    /// Returns the head of an answer with the bytes that are available at once, and keeps the rest.
    pub(super) async fn begin(
        self: &Arc<Self>,
        caller: InstanceId,
        response: Response<Body>,
    ) -> RemoteAnswer {
        let (head, body) = response.into_parts();
        let length = head.headers.get(CONTENT_LENGTH);
        let length = length.and_then(|value| value.to_str().ok()?.parse().ok());
        let (bytes, next) = match Rest::of(body, length).next_part(Instant::now()).await {
            Some((bytes, None)) => (bytes, None),
            Some((bytes, Some(rest))) => match self.keep(caller, rest) {
                Some(number) => (bytes, Some(number)),
                None => return too_many().await,
            },
            // No answer has the number 0, so the caller's next call reports that this one was cut off.
            None => (Bytes::new(), Some(0)),
        };
        RemoteAnswer {
            status: head.status.as_u16(),
            headers: header_list(&head.headers),
            part: AnswerPart { bytes, next },
        }
    }

    /// Returns the next part of an answer, after at most [`PART_TIMEOUT`]; `None` if no such answer is kept, or it
    /// was cut off.
    ///
    /// The answer ends if the future is dropped.
    pub(super) async fn next(self: &Arc<Self>, caller: InstanceId, number: u64) -> Option<AnswerPart> {
        let partial = self.table().answers.remove(&(caller, number))?;
        let (bytes, rest) = partial.rest.next_part(Instant::now() + PART_TIMEOUT).await?;
        let next = rest.map(|rest| {
            self.insert(&mut self.table(), (caller, number), rest);
            number
        });
        Some(AnswerPart { bytes, next })
    }

    /// Keeps the rest of an answer and returns its number, or `None` at the limits.
    fn keep(self: &Arc<Self>, caller: InstanceId, rest: Rest) -> Option<u64> {
        let mut table = self.table();
        let of_caller = table.answers.range((caller, 0)..=(caller, u64::MAX)).count();
        if table.answers.len() >= MAX_UNFINISHED_ANSWERS || of_caller >= MAX_PER_CALLER {
            return None;
        }
        table.last_number += 1;
        let number = table.last_number;
        self.insert(&mut table, (caller, number), rest);
        Some(number)
    }

    fn insert(self: &Arc<Self>, table: &mut Table, key: Key, rest: Rest) {
        let answers = Arc::downgrade(self);
        let mut expiry = JoinSet::new();
        expiry.spawn(async move {
            sleep(IDLE_TIMEOUT).await;
            if let Some(answers) = answers.upgrade() {
                // Dropped after the table is unlocked.
                let _expired = answers.table().answers.remove(&key);
            }
        });
        let partial = PartialResponse {
            rest,
            _expiry: expiry,
        };
        table.answers.insert(key, partial);
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        // No critical section can leave the table inconsistent.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Rest {
    const fn of(body: Body, unsent: Option<u64>) -> Self {
        Self {
            taken: Bytes::new(),
            body,
            is_flowing: false,
            unsent,
        }
    }

    /// Next bytes, at most [`MAX_PART_BYTES`], and the rest unless the body has ended; `None` if the body was
    /// [cut off](crate::pieces::cut_off). Waits for the first bytes until `until`, and else only for further pieces.
    async fn next_part(mut self, until: Instant) -> Option<(Bytes, Option<Self>)> {
        let mut part = BytesMut::new();
        let filled = Instant::now() + FILL_TIMEOUT;
        loop {
            let fits = self.taken.len().min(MAX_PART_BYTES - part.len());
            part.extend_from_slice(&self.taken.split_to(fits));
            self.unsent = self.unsent.map(|unsent| unsent.saturating_sub(fits as u64));
            if !self.taken.is_empty() {
                return Some((part.freeze(), Some(self)));
            }
            if self.unsent == Some(0) {
                // The source of the body frees its own resources before it ends.
                let _end = timeout(FILL_TIMEOUT, self.body.frame()).await;
                return Some((part.freeze(), None));
            }
            let frame = if part.is_empty() {
                timeout_at(until, self.body.frame()).await.ok()
            } else if self.is_flowing {
                timeout_at(filled, self.body.frame()).await.ok()
            } else {
                self.body.frame().now_or_never()
            };
            match frame {
                None => return Some((part.freeze(), Some(self))),
                Some(None) => return Some((part.freeze(), None)),
                Some(Some(Ok(frame))) => self.taken = frame.into_data().ok()?,
            }
            self.is_flowing = self.taken.len() >= PIECE_BYTES;
        }
    }
}

async fn too_many() -> RemoteAnswer {
    let error = ApiError::new(
        codes::TOO_MANY_ANSWERS,
        format!(
            "the rest of {MAX_PER_CALLER} answers to this program, or of {MAX_UNFINISHED_ANSWERS} in all, has not been \
             requested yet (fixed limits)"
        ),
        "end a watch or a backup, or ask another node",
    );
    let (head, body) = error.into_response().into_parts();
    // The body is complete and small.
    let Ok(body) = body.collect().await;
    let bytes = body.to_bytes();
    RemoteAnswer {
        status: head.status.as_u16(),
        headers: header_list(&head.headers),
        part: AnswerPart { bytes, next: None },
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use futures_util::{StreamExt as _, stream};
    use http_body_util::StreamBody;
    use hyper::body::Frame;

    use hyper::StatusCode;

    use super::*;
    use crate::{error::plain, pieces::cut_off};

    const CALLER: InstanceId = InstanceId::from_random([1; 16]);
    const OTHER: InstanceId = InstanceId::from_random([2; 16]);

    /// Answer whose body has one byte now, and another one every `pause`, without end.
    fn endless(pause: Duration) -> Response<Body> {
        let bytes = stream::unfold(false, move |later| async move {
            if later {
                sleep(pause).await;
            }
            Some((Ok::<_, Infallible>(Frame::data(Bytes::from_static(b"."))), true))
        });
        Response::new(StreamBody::new(bytes).boxed_unsync())
    }

    #[tokio::test(start_paused = true)]
    async fn a_short_answer_has_one_part_and_a_long_one_several() {
        let answers = Arc::new(PartialResponses::default());
        for len in [0, 5, MAX_PART_BYTES, 2 * MAX_PART_BYTES + 7] {
            let body: Vec<u8> = (0..len).map(|at| u8::try_from(at % 251).unwrap()).collect();
            let answer = answers
                .begin(CALLER, plain(StatusCode::CREATED, "text/plain", body.clone()))
                .await;
            assert_eq!((answer.status, answer.headers.len()), (201, 1));
            let mut got = answer.part.bytes.to_vec();
            let mut next = answer.part.next;
            let mut parts = 1;
            while let Some(number) = next {
                assert_eq!(
                    answers.next(OTHER, number).await,
                    None,
                    "it belongs to its caller"
                );
                let part = answers.next(CALLER, number).await.unwrap();
                assert!(part.bytes.len() <= MAX_PART_BYTES);
                (next, parts) = (part.next, parts + 1);
                got.extend_from_slice(&part.bytes);
            }
            assert!(
                got == body && parts == len.div_ceil(MAX_PART_BYTES).max(1),
                "{len}: {parts}"
            );
        }
        assert_eq!(answers.next(CALLER, 1).await, None, "the end was sent");
    }

    #[tokio::test(start_paused = true)]
    async fn an_answer_keeps_no_place_once_its_announced_bytes_are_sent() {
        let answers = Arc::new(PartialResponses::default());
        for length in [1_usize, 3] {
            for _ in 0..=MAX_UNFINISHED_ANSWERS {
                let mut response = endless(2 * FILL_TIMEOUT);
                response.headers_mut().insert(CONTENT_LENGTH, length.into());
                let answer = answers.begin(CALLER, response).await;
                assert_eq!(answer.status, 200);
                let mut part = answer.part;
                let mut received = part.bytes.len();
                while received < length {
                    part = answers.next(CALLER, part.next.unwrap()).await.unwrap();
                    received += part.bytes.len();
                }
                assert_eq!((received, part.next), (length, None));
            }
        }
        assert!(answers.table().answers.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn pieces_fill_a_part_and_an_answer_that_is_cut_off_fails() {
        let answers = Arc::new(PartialResponses::default());
        let pieces = (0..40).map(|_| Frame::data(Bytes::from(vec![7; PIECE_BYTES])));
        let mut is_first = true;
        let frames = stream::iter(pieces.chain([cut_off()])).then(move |frame| {
            let waits = !std::mem::take(&mut is_first);
            async move {
                if waits {
                    sleep(Duration::from_millis(1)).await;
                }
                Ok::<_, Infallible>(frame)
            }
        });
        let response = Response::new(StreamBody::new(frames).boxed_unsync());
        let part = answers.begin(CALLER, response).await.part;
        assert_eq!(part.bytes.len(), MAX_PART_BYTES);
        assert_eq!(answers.next(CALLER, part.next.unwrap()).await, None);
    }

    #[tokio::test(start_paused = true)]
    async fn an_endless_answer_continues_as_long_as_its_caller_asks() {
        let answers = Arc::new(PartialResponses::default());
        let answer = answers.begin(CALLER, endless(2 * PART_TIMEOUT)).await;
        let number = answer.part.next.unwrap();
        assert_eq!(answer.part.bytes, ".");
        let empty = answers.next(CALLER, number).await.unwrap();
        assert!(empty.bytes.is_empty() && empty.next == Some(number), "{empty:?}");
        for _ in 0..3 {
            sleep(IDLE_TIMEOUT / 2).await;
            assert_eq!(answers.next(CALLER, number).await.unwrap().bytes, ".");
        }
        sleep(IDLE_TIMEOUT + Duration::from_secs(1)).await;
        assert!(answers.table().answers.is_empty(), "an idle answer is dropped");
    }

    /// Reaches the limit "unfinished admin answers of one caller over QUIC".
    #[tokio::test(start_paused = true)]
    async fn a_caller_keeps_few_answers_and_ends_one_by_giving_up() {
        let answers = Arc::new(PartialResponses::default());
        for _ in 0..MAX_PER_CALLER {
            let answer = answers.begin(CALLER, endless(IDLE_TIMEOUT)).await;
            assert!(answer.part.next.is_some());
        }
        let refused = answers.begin(CALLER, endless(IDLE_TIMEOUT)).await;
        assert_eq!((refused.status, refused.part.next), (503, None));
        assert!(refused.part.bytes.starts_with(br#"{"code":"too-many-answers""#));
        assert!(
            answers
                .begin(OTHER, endless(IDLE_TIMEOUT))
                .await
                .part
                .next
                .is_some()
        );
        assert!(answers.next(CALLER, 1).now_or_never().is_none(), "given up");
        assert!(
            answers
                .begin(CALLER, endless(IDLE_TIMEOUT))
                .await
                .part
                .next
                .is_some()
        );
    }
}
