//! [`Replica`]: what the tasks of a replica share, and their access to its data.

use std::{
    io::Write,
    sync::{Arc, Mutex, PoisonError, RwLock},
};

use bytes::Bytes;
use rivven_cluster::{NodeId, transport::Offered};
use rivven_transport_rpc::internal::lock;
use tokio::{
    sync::{Notify, Semaphore, oneshot, watch},
    time::Instant,
};

use super::{answers::Answers, files, pace::Pace, readers::Readers};
use crate::{
    group::Group,
    image::ImageWriter,
    local::Local,
    machine::{Content, Failure, Open, Opener},
    wire::{Digest, ImageRequest},
};

/// Number of images of one state that a node sends at the same time.
const TRANSFERS: usize = 2;

/// Result of a query.
type Reply = Result<Vec<u8>, Failure>;

/// Request whose transfer may arrive, and the receiver of that transfer.
type Expected = (ImageRequest, oneshot::Sender<(Offered, oneshot::Sender<()>)>);

/// Observations for the status and for other nodes.
#[derive(Default)]
pub(super) struct Notes {
    /// The latest last.
    pub(super) digests: Vec<Digest>,
    pub(super) difference: Option<String>,
    /// Last failure to write an image, until one succeeds.
    pub(super) image_failure: Option<String>,
    /// Directory with data that is no longer in use.
    pub(super) set_aside: Option<String>,
    /// Since when the cluster has had a leader without this state being founded, and what keeps it from that.
    pub(super) founding: Option<(Instant, Option<String>)>,
}

pub(crate) struct Replica {
    pub(crate) local: Arc<Local>,
    pub(crate) group: Group,
    pub(super) opener: Box<dyn Opener>,
    /// Only for threads that may block.
    data: RwLock<Option<Open>>,
    pub(super) answers: Mutex<Answers>,
    pub(super) notes: Mutex<Notes>,
    /// Number of the data that a majority has contradicted, and that majority.
    pub(super) outvoted: watch::Sender<(u64, Vec<NodeId>)>,
    pub(super) expected: Mutex<Option<Expected>>,
    readers: Readers,
    /// A caller waits for commands to be applied.
    pub(super) demand: Notify,
    pub(super) transfers: Arc<Semaphore>,
    pub(super) pace: Arc<Pace>,
}

impl Replica {
    pub(super) fn new(local: Local, opener: Box<dyn Opener>, pace: &Arc<Pace>) -> Self {
        let local = Arc::new(local);
        Self {
            group: Group::new(&local),
            local,
            opener,
            data: RwLock::default(),
            answers: Mutex::default(),
            notes: Mutex::default(),
            outvoted: watch::Sender::default(),
            expected: Mutex::default(),
            readers: Readers::default(),
            demand: Notify::new(),
            transfers: Arc::new(Semaphore::new(TRANSFERS)),
            pace: Arc::clone(pace),
        }
    }

    /// Drops the program's state, once its running methods have returned.
    pub(crate) async fn close(self: &Arc<Self>) {
        self.write(|_, data| drop(data.take())).await;
    }

    /// Runs `work` with the data, on a thread that may block.
    pub(super) async fn read<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Open) -> Result<T, Failure> + Send + 'static,
    ) -> Option<Result<T, Failure>> {
        let this = Arc::clone(self);
        let read = move || {
            this.data
                .read()
                .unwrap_or_else(PoisonError::into_inner)
                .as_ref()
                .map(work)
        };
        self.local.blocking(read).await
    }

    pub(super) async fn write<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self, &mut Option<Open>) -> T + Send + 'static,
    ) -> T {
        let this = Arc::clone(self);
        let write = move || {
            work(
                &this,
                &mut this.data.write().unwrap_or_else(PoisonError::into_inner),
            )
        };
        self.local.blocking(write).await
    }

    /// Begins `query`. Its result is `None` unless the data is open and has reached `lowest`: a failure may have thrown it
    /// back. Returns `None` if too many queries wait.
    pub(super) fn ask(
        self: &Arc<Self>,
        query: Bytes,
        lowest: u64,
    ) -> Option<oneshot::Receiver<Option<Reply>>> {
        let this = Arc::clone(self);
        self.readers.run(&self.local.node.tasks, move || {
            let data = this.data.read().unwrap_or_else(PoisonError::into_inner);
            data.as_ref()
                .filter(|open| open.mark.index >= lowest)
                .map(|open| open.machine.query(&query))
        })
    }

    /// Image of the data as it is now.
    pub(super) async fn image(self: &Arc<Self>) -> Result<Content, Failure> {
        let taken = self.read(|open| Ok((open.mark, open.machine.image()?))).await;
        let taken = taken.ok_or_else(|| Failure::new("its data is not open"))?;
        let (mark, content) = taken.inspect_err(|failure| self.note_image(Some(failure)))?;
        let this = Arc::clone(self);
        Ok(Box::new(move |out| {
            let mut out = Watched {
                out,
                has_failed: false,
            };
            let mut image = ImageWriter::new(&mut out, this.local.version, mark);
            let written = content(&mut image).and_then(|()| image.finish().map(drop).map_err(Failure::new));
            if !out.has_failed {
                this.note_image(written.as_ref().err());
            }
            written
        }))
    }

    /// Looks for data that is set aside. The status must not wait for the disk.
    pub(super) async fn note_set_aside(&self) {
        let dir = self.local.dir.clone();
        let found = self.local.blocking(move || files::set_aside(&dir)).await;
        lock(&self.notes).set_aside = found.map(|dir| dir.display().to_string());
    }

    /// Records the result of writing an image.
    pub(super) fn note_image(&self, failure: Option<&Failure>) {
        let cause = failure.map(Failure::to_string);
        if std::mem::replace(&mut lock(&self.notes).image_failure, cause.clone()) != cause && cause.is_some()
        {
            tracing::error!(
                node_id = self.local.me(),
                state = self.local.name,
                cause,
                "the image of a state cannot be written"
            );
        }
    }
}

/// Writer that remembers its own errors, which are not those of the program.
struct Watched<'a> {
    out: &'a mut dyn Write,
    has_failed: bool,
}

impl Write for Watched<'_> {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.out.write(bytes).inspect_err(|_| self.has_failed = true)
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}
