//! [`Readers`]: the threads that answer queries. Queries that arrive together share one thread, because waking a thread
//! costs more than most queries.

use std::{
    collections::VecDeque,
    sync::{Arc, Mutex, MutexGuard},
};

use rivven_cluster::transport::TaskGroup;
use rivven_types::internal::lock;
use tokio::{sync::oneshot, task::yield_now};

/// Normally, at most `THREADS` threads answer queries. If queries are stuck behind slow queries, more threads are
/// started, up to `MAX_THREADS` in total.
const THREADS: usize = 4;
const MAX_THREADS: usize = 16;

/// Maximum number of waiting queries. Further queries are refused.
pub(super) const MAX_WAITING: usize = 16_384;

#[derive(Default)]
struct Line {
    waiting: VecDeque<Box<dyn FnOnce() + Send>>,
    threads: usize,
    /// Whether a thread has been started, but has not taken its first query yet. While this flag is set, an arriving
    /// query does not start another thread.
    is_starting: bool,
}

#[derive(Default)]
pub(super) struct Readers(Arc<Mutex<Line>>);

impl Readers {
    /// Queues `work`, and returns a receiver for its result. The work is skipped if the receiver is dropped before the
    /// work starts. Returns `None` if too many queries are waiting.
    pub(super) fn run<T: Send + 'static>(
        &self,
        tasks: &TaskGroup,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Option<oneshot::Receiver<T>> {
        let (done, result) = oneshot::channel();
        let mut line = lock(&self.0);
        if line.waiting.len() >= MAX_WAITING {
            return None;
        }
        line.waiting.push_back(Box::new(move || {
            drop((!done.is_closed()).then(|| done.send(work())))
        }));
        if !line.is_starting && line.threads < THREADS {
            let thread = self.add_thread(line);
            let group = tasks.clone();
            // The thread would otherwise answer each query before the next is queued, and be woken for each.
            tasks.spawn(async move {
                yield_now().await;
                group.blocking(thread);
            });
        }
        Some(result)
    }

    /// Starts an extra query thread if queries are queued and fewer than `MAX_THREADS` threads run. Called when a query
    /// has waited too long for its reply.
    pub(super) fn hurry(&self, tasks: &TaskGroup) {
        let line = lock(&self.0);
        if !line.waiting.is_empty() && line.threads < MAX_THREADS {
            tasks.blocking(self.add_thread(line));
        }
    }

    /// Counts a further thread, and returns its work.
    fn add_thread(&self, mut line: MutexGuard<'_, Line>) -> impl FnOnce() + Send + use<> {
        line.is_starting = true;
        line.threads += 1;
        drop(line);
        let line = Arc::clone(&self.0);
        move || drain(&line)
    }
}

fn drain(shared: &Mutex<Line>) {
    let mut line = lock(shared);
    line.is_starting = false;
    while let Some(work) = line.waiting.pop_front() {
        drop(line);
        work();
        line = lock(shared);
    }
    line.threads -= 1;
}

#[cfg(test)]
mod tests {
    use tokio::runtime::Handle;

    use super::*;

    #[tokio::test]
    async fn queries_that_are_ready_together_share_one_start_of_a_thread() {
        let tasks = TaskGroup::new(Handle::current());
        let readers = Readers::default();
        let answers = Vec::from_iter((0..10_000).map(|_| readers.run(&tasks, || ()).unwrap()));
        assert_eq!(lock(&readers.0).waiting.len(), answers.len());
        assert_eq!(lock(&readers.0).threads, 1);
        for answer in answers {
            answer.await.unwrap();
        }
    }

    #[tokio::test]
    async fn a_query_is_refused_while_the_limit_waits_and_taken_again_afterwards() {
        let tasks = TaskGroup::new(Handle::current());
        let readers = Readers::default();
        // As if every thread were busy with a slow query.
        lock(&readers.0).threads = THREADS;
        let waiting: Option<Vec<_>> = (0..MAX_WAITING).map(|_| readers.run(&tasks, || ())).collect();
        assert!(readers.run(&tasks, || ()).is_none());

        readers.hurry(&tasks);
        for answer in waiting.unwrap() {
            answer.await.unwrap();
        }
        assert!(readers.run(&tasks, || ()).is_some());
    }
}
