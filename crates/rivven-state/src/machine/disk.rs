//! Replica of a [`DiskState`].

use std::{io::Read as _, path::Path};

use super::interface::{Answer, Content, Failure, Machine, Open, Opener, check_version, command, run};
use super::{
    byte_sum::{ByteSum, SummingReader},
    round_trip,
};
use crate::{
    image::{ImageReader, Mark},
    queue::Command,
    state::{BoxError, DiskState, Origin, encode},
};

/// Opener with the program's function that opens a directory.
pub(crate) struct OnDisk<F>(pub(crate) F);

struct Replica<S>(S);

impl<S: DiskState, F: Fn(&Path) -> Result<S, BoxError> + Send + Sync> Opener for OnDisk<F> {
    fn version(&self) -> u32 {
        S::VERSION
    }

    fn is_in_memory(&self) -> bool {
        false
    }

    fn check_types(&self) -> Result<(), String> {
        round_trip::check_messages::<S>()
    }

    fn check(&self, version: u32, bytes: &[u8]) -> Result<(), Failure> {
        command::<S>(version, bytes, Origin::Caller).map(drop)
    }

    fn open(&self, dir: &Path) -> Result<Option<Open>, Failure> {
        let state = run("open", || self.0(dir))?;
        let decode =
            |bytes: Vec<u8>| Mark::from_bytes(&bytes).ok_or("it has returned bytes that are no mark");
        let mark = run("mark", || Ok(state.mark()?.map(decode).transpose()?))?;
        Ok(mark.map(|mark| Open {
            machine: Box::new(Replica(state)),
            mark,
        }))
    }

    fn create(
        &self,
        dir: &Path,
        mark: Mark,
        image: Option<&mut ImageReader<'_>>,
    ) -> Result<Box<dyn Machine>, Failure> {
        let mut replica = Replica(run("open", || self.0(dir))?);
        let received = image.map(|image| replica.read_image(image)).transpose()?;
        replica.apply(&[], mark)?;
        replica.sync(mark)?;
        // Without its mark, the state would apply commands twice after a restart.
        run("mark", || match replica.0.mark()? == Some(mark.to_bytes()) {
            true => Ok(()),
            false => Err("it does not return the mark that `apply` got with no commands".into()),
        })?;
        if let Some(Received { version, sum }) = received
            && version == S::VERSION
        {
            replica.check_equals_source(sum)?;
        }
        Ok(Box::new(replica))
    }
}

/// Image that a new replica has read.
struct Received {
    version: u32,
    sum: ByteSum,
}

impl<S: DiskState> Replica<S> {
    fn read_image(&mut self, image: &mut ImageReader<'_>) -> Result<Received, Failure> {
        check_version::<S>(image)?;
        let version = image.version;
        let mut input = SummingReader {
            input: image,
            sum: ByteSum::default(),
        };
        run("read_image", || {
            self.0.read_image(version, &mut input)?;
            match input.read(&mut [0])? {
                0 => Ok(()),
                _ => Err("it has not read the image to its end".into()),
            }
        })?;
        Ok(Received {
            version,
            sum: input.sum,
        })
    }

    /// Checks that this new replica would write the image that it has read, whose sum is `source`.
    ///
    /// Otherwise it would serve other data than its source, and two such copies would outvote that. A state whose
    /// `write_content` differs from its `write_image` says that equal data may have different images, so only the
    /// periodic comparison can judge it.
    fn check_equals_source(&self, source: ByteSum) -> Result<(), Failure> {
        let sum = |content: Content| {
            let mut sum = ByteSum::default();
            content(&mut sum).map(|()| sum)
        };
        let image = sum(self.image()?)?;
        if image == source || image != sum(self.comparable()?)? {
            return Ok(());
        }
        run("read_image", || {
            Err("the filled replica differs from the image; remove the rows that `open` creates in a new directory, \
                 and read all that `write_image` writes"
                .into())
        })
    }
}

impl<S: DiskState> Machine for Replica<S> {
    fn apply(&mut self, commands: &[Command], mark: Mark) -> Result<Vec<Answer>, Failure> {
        let decoded = commands
            .iter()
            .map(|next| command::<S>(next.version, &next.bytes, Origin::Stored));
        let decoded = decoded.collect::<Result<_, _>>()?;
        run("apply", || {
            let answers = self.0.apply(decoded, &mark.to_bytes())?;
            if answers.len() != commands.len() {
                return Err(format!(
                    "it has given {} answers to {} commands",
                    answers.len(),
                    commands.len()
                )
                .into());
            }
            Ok(answers.iter().map(Answer::of).collect())
        })
    }

    fn query(&self, query: &[u8]) -> Result<Vec<u8>, Failure> {
        let query = run("Query::deserialize", || Origin::Caller.decode(query))?;
        run("query", || encode(&self.0.query(query)?))
    }

    fn sync(&self, _mark: Mark) -> Result<(), Failure> {
        run("sync", || self.0.sync())
    }

    fn sync_bytes(&self) -> u64 {
        0
    }

    fn image(&self) -> Result<Content, Failure> {
        let image = run("image", || self.0.image())?;
        Ok(Box::new(|out| run("write_image", || S::write_image(image, out))))
    }

    fn comparable(&self) -> Result<Content, Failure> {
        let image = run("image", || self.0.image())?;
        Ok(Box::new(|out| {
            run("write_content", || S::write_content(image, out))
        }))
    }
}
