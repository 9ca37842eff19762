//! Replica of a [`State`]. The data is held in memory, and each sync writes a full copy of it (an image) to a file.

use std::{
    any::Any,
    io::{self, Read as _, Write as _},
    path::{Path, PathBuf},
    sync::atomic::{AtomicU64, Ordering},
};

use rivven_cluster::disk::{self, File, PacedWriter};
use rivven_types::internal::encoding;

use super::{
    failure::{Failure, command, run},
    hash,
    interface::{
        Answer, Content, Hashing, Machine, Measure, Open, Opener, Queried, Reply, Timer, check_version,
    },
    program::Program,
    round_trip,
};
use crate::{
    machine::image::{ImageReader, ImageWriter, Mark},
    pin::Shapes,
    queue::Command,
    state::{Encoded, Origin, State, decode, encode},
};

/// Name of the only file in the directory of a replica.
pub(crate) const IMAGE_FILE: &str = "image";

/// Opens and creates the replicas of a state that is kept in memory. Holds the initial value of the state.
pub(crate) struct InMemory<S>(pub(crate) S);

struct Replica<S> {
    state: S,
    file: PathBuf,
    /// Size in bytes of the state's file (its image), used to estimate the cost of the next sync.
    ///
    /// After a failed write, this is the size of the old file or of the new image, whichever is larger. The next
    /// attempt must still replace the old file, and needs room for the new image.
    bytes: AtomicU64,
}

impl<S: State> Opener for InMemory<S> {
    fn program(&self) -> Result<Program, String> {
        let program = Program::of::<S>(Shapes::of_state::<S>())?;
        round_trip::check_state(&self.0).map(|()| program)
    }

    fn is_in_memory(&self) -> bool {
        true
    }

    fn queries_may_block(&self) -> bool {
        S::QUERIES_MAY_BLOCK
    }

    fn open(&self, dir: &Path) -> Result<Option<Open>, Failure> {
        let path = dir.join(IMAGE_FILE);
        let file = match File::open(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            opened => opened.map_err(|error| Failure::of_file(&path, error))?,
        };
        let mut input = &file;
        let mut image = ImageReader::new(&mut input).map_err(|error| Failure::of_file(&path, error))?;
        let bytes = content::<S>(&mut image).map_err(|failure| Failure::of_file(&path, failure))?;
        let machine = Box::new(Replica::<S>::decode(path, image.version, &bytes)?);
        Ok(Some(Open {
            machine,
            mark: image.mark,
        }))
    }

    fn create(
        &self,
        dir: &Path,
        mark: Mark,
        image: Option<&mut ImageReader<'_>>,
    ) -> Result<Box<dyn Machine>, Failure> {
        let (version, bytes) = match image {
            Some(image) => (image.version, content::<S>(image)?),
            None => (S::VERSION, run("serialize", || encode(&self.0))?),
        };
        let replica = Replica::<S>::decode(dir.join(IMAGE_FILE), version, &bytes)?;
        // Store the image unconverted, in its original version, so that the node can still be rolled back to the older
        // program.
        store(&replica.file, version, mark, &bytes)?;
        Ok(Box::new(replica))
    }
}

impl<S: State> Replica<S> {
    fn decode(file: PathBuf, version: u32, bytes: &[u8]) -> Result<Self, Failure> {
        let mut state = match version < S::VERSION {
            true => run("upgrade", || {
                S::upgrade(Encoded {
                    version,
                    bytes,
                    origin: Origin::Stored,
                })
            })?,
            false => run("deserialize", || decode(bytes))?,
        };
        run("after_load", || {
            state.after_load();
            Ok(())
        })?;
        let bytes = AtomicU64::new(bytes.len() as u64);
        Ok(Self { state, file, bytes })
    }

    /// Encodes the state, and checks that the bytes decode to the same value. The check matters because the image may
    /// become the only copy of the state.
    fn encode(&self) -> Result<Vec<u8>, Failure> {
        let bytes = run("serialize", || encode(&self.state))?;
        run("deserialize", || round_trip::check(&self.state, &bytes))?;
        Ok(bytes)
    }
}

impl<S: State> Machine for Replica<S> {
    fn apply(&mut self, commands: &[Command], _mark: Mark) -> Result<Vec<Answer>, Failure> {
        let apply = |next: &Command| {
            let command = command::<S>(next.version, &next.bytes, Origin::Stored)?;
            run("apply", || {
                let answer = match <S as State>::USES_CONTEXT {
                    true => self.state.apply_with(&next.context, command),
                    false => self.state.apply(command),
                };
                Ok(Answer::of(&answer))
            })
        };
        commands.iter().map(apply).collect()
    }

    fn query(&self, query: &[u8], hashing: Hashing) -> Result<Queried, Failure> {
        let query = run("Query::deserialize", || Origin::Caller.decode(query))?;
        let answer = move |state: &S| run("query", || Reply::of(&state.query(query), hashing));
        match run("query_view", || Ok(self.state.query_view()))? {
            Some(view) => Ok(Queried::OnView(Box::new(move || answer(&view)))),
            None => answer(&self.state).map(Queried::Done),
        }
    }

    fn next_timer(&self) -> Result<Option<Timer>, Failure> {
        run("next_timer", || {
            let timer = self.state.next_timer();
            timer
                .map(|(due, command)| Timer::of::<S>(due, &command))
                .transpose()
        })
    }

    fn state(&self) -> &dyn Any {
        &self.state
    }

    fn size(&self) -> Result<Measure, Failure> {
        let size = run("serialize", || {
            Ok(postcard::serialized_size(&self.state).map_err(encoding::Error::from)?)
        })?;
        Ok(Box::new(move || Ok(size as u64)))
    }

    fn sync(&self, mark: Mark) -> Result<(), Failure> {
        let bytes = self.encode()?;
        let len = bytes.len() as u64;
        self.bytes.fetch_max(len, Ordering::Relaxed);
        store(&self.file, S::VERSION, mark, &bytes)?;
        self.bytes.store(len, Ordering::Relaxed);
        Ok(())
    }

    fn sync_bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    fn image(&self) -> Result<Content, Failure> {
        self.encode().map(written)
    }

    fn comparable(&self) -> Result<Content, Failure> {
        let hash = match run("content_hash", || Ok(self.state.content_hash()))? {
            Some(hash) => hash,
            None => run("serialize", || Ok(hash::of(&self.state)?))?,
        };
        Ok(written(hash.to_le_bytes().into()))
    }
}

fn written(bytes: Vec<u8>) -> Content {
    Box::new(move |out| out.write_all(&bytes).map_err(Failure::new))
}

fn content<S: State>(image: &mut ImageReader<'_>) -> Result<Vec<u8>, Failure> {
    check_version::<S>(image)?;
    let mut bytes = Vec::new();
    image.read_to_end(&mut bytes).map_err(Failure::new)?;
    Ok(bytes)
}

/// Replaces the image in `path` durably.
fn store(path: &Path, version: u32, mark: Mark, bytes: &[u8]) -> Result<(), Failure> {
    let new = path.with_extension("new");
    let write = || {
        disk::remove(&new)?;
        let file = File::create_new(&new, 0o600)?;
        let mut image = ImageWriter::new(PacedWriter::new(&file), version, mark);
        image.write_all(bytes)?;
        image.finish()?;
        file.sync()?;
        disk::rename(&new, path)
    };
    write().map_err(|error| {
        // Remove the partial file, because the disk may be full.
        drop(disk::remove(&new));
        Failure::of_file(path, error)
    })
}
