//! Replica of a [`DiskState`].

use std::{
    any::Any,
    io::{self, Read as _, Write},
    path::Path,
};

use super::{
    byte_sum::{ByteSum, SummingReader},
    failure::{Failure, command, run},
    interface::{
        Answer, Content, Hashing, Machine, Measure, Open, Opener, Queried, Reply, Timer, check_version,
    },
    program::Program,
};
use crate::{
    image::{ImageReader, Mark},
    pin::Shapes,
    queue::Command,
    state::{BoxError, DiskState, Origin},
};

/// Opener of a state on disk. Wraps the program's function that opens the state in a directory.
pub(crate) struct OnDisk<F>(pub(crate) F);

struct Replica<S> {
    state: S,
}

impl<S: DiskState, F: Fn(&Path) -> Result<S, BoxError> + Send + Sync> Opener for OnDisk<F> {
    fn program(&self) -> Result<Program, String> {
        Program::of::<S>(Shapes::of_messages::<S>())
    }

    fn is_in_memory(&self) -> bool {
        false
    }

    fn open(&self, dir: &Path) -> Result<Option<Open>, Failure> {
        let state = run("open", || self.0(dir))?;
        let decode =
            |bytes: Vec<u8>| Mark::from_bytes(&bytes).ok_or("it has returned bytes that are no mark");
        let mark = run("mark", || Ok(state.mark()?.map(decode).transpose()?))?;
        Ok(mark.map(|mark| Open {
            machine: Box::new(Replica { state }),
            mark,
        }))
    }

    fn create(
        &self,
        dir: &Path,
        mark: Mark,
        mut image: Option<&mut ImageReader<'_>>,
    ) -> Result<Box<dyn Machine>, Failure> {
        let state = run("open", || self.0(dir))?;
        let mut replica = Replica { state };
        let received = image
            .as_mut()
            .map(|image| replica.read_image(image))
            .transpose()?;
        replica.apply(&[], mark)?;
        replica.sync(mark)?;
        // Check that the state has stored the mark, which is the position of its data. Without the mark, the state
        // would apply commands twice after a restart.
        run("mark", || match replica.state.mark()? == Some(mark.to_bytes()) {
            true => Ok(()),
            false => Err("it does not return the mark that `apply` got with no commands".into()),
        })?;
        if let Some((image, sum)) = image.zip(received)
            && image.version == S::VERSION
        {
            replica.check_equals_source(sum, image)?;
        }
        Ok(Box::new(replica))
    }
}

impl<S: DiskState> Replica<S> {
    /// Loads `image` into the state. Returns the `ByteSum` of the image's content.
    fn read_image(&mut self, image: &mut ImageReader<'_>) -> Result<ByteSum, Failure> {
        check_version::<S>(image)?;
        let version = image.version;
        let mut input = SummingReader {
            input: image,
            sum: ByteSum::default(),
        };
        run("read_image", || {
            self.state.read_image(version, &mut input)?;
            match input.read(&mut [0])? {
                0 => Ok(()),
                _ => Err("it has not read the image to its end".into()),
            }
        })?;
        Ok(input.sum)
    }

    /// Checks that this new replica has the same data as the sender of the image (full copy) `received`, from which the
    /// replica was filled. `source` is the checksum of that image.
    ///
    /// 1. The replica writes an image of its own. If that image has the checksum `source`, the check passes.
    /// 2. The images differ, which proves different data only if equal data always gives equal images. The output of
    ///    `write_content` has that property. If the replica's image is the same as that output, the check fails.
    /// 3. Otherwise the checksum of `write_content` must equal the one that the sender has appended to the image.
    ///    Backups and nodes of release 0.1.3 append no checksum, and the check then passes.
    fn check_equals_source(&self, source: ByteSum, received: &mut ImageReader<'_>) -> Result<(), Failure> {
        let sum = |content: Content| {
            let mut sum = ByteSum::default();
            content(&mut sum).map(|()| sum)
        };
        let image = sum(self.image()?)?;
        if image == source {
            return Ok(());
        }
        let content = sum(self.comparable()?)?;
        if content != image && received.trailer().is_none_or(|sent| sent == content.to_bytes()) {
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
        let decoded: Vec<_> = decoded.collect::<Result<_, _>>()?;
        run("apply", || {
            let contexts = commands.iter().map(|command| command.context.clone());
            let answers = match S::USES_CONTEXT {
                true => self
                    .state
                    .apply_with(contexts.zip(decoded).collect(), &mark.to_bytes())?,
                false => self.state.apply(decoded, &mark.to_bytes())?,
            };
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

    fn query(&self, query: &[u8], hashing: Hashing) -> Result<Queried, Failure> {
        let query = run("Query::deserialize", || Origin::Caller.decode(query))?;
        let Some(view) = run("query_view", || self.state.query_view())? else {
            return run("query", || Reply::of(&self.state.query(query)?, hashing)).map(Queried::Done);
        };
        let answer = move || run("query", || Reply::of(&view(query)?, hashing));
        Ok(Queried::OnView(Box::new(answer)))
    }

    fn next_timer(&self) -> Result<Option<Timer>, Failure> {
        run("next_timer", || {
            let timer = self.state.next_timer()?;
            timer
                .map(|(due, command)| Timer::of::<S>(due, &command))
                .transpose()
        })
    }

    fn state(&self) -> &dyn Any {
        &self.state
    }

    fn size(&self) -> Result<Measure, Failure> {
        let image = self.image()?;
        Ok(Box::new(|| {
            let mut counter = ByteCount(0);
            image(&mut counter).map(|()| counter.0)
        }))
    }

    fn sync(&self, _mark: Mark) -> Result<(), Failure> {
        run("sync", || self.state.sync())
    }

    fn sync_bytes(&self) -> u64 {
        0
    }

    fn image(&self) -> Result<Content, Failure> {
        let image = run("image", || self.state.image())?;
        Ok(Box::new(|out| run("write_image", || S::write_image(image, out))))
    }

    fn comparable(&self) -> Result<Content, Failure> {
        let image = run("image", || self.state.image())?;
        Ok(Box::new(|out| {
            run("write_content", || S::write_content(image, out))
        }))
    }
}

/// Writer that counts the bytes and discards them.
struct ByteCount(u64);

impl Write for ByteCount {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0 += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::Messages;

    /// Read-only state that writes its image row by row.
    struct Rows(Vec<&'static str>);

    impl Messages for Rows {
        type Command = ();
        type Answer = ();
        type Query = ();
        type Reply = ();
    }

    impl DiskState for Rows {
        type Image = Vec<&'static str>;

        fn mark(&self) -> Result<Option<Vec<u8>>, BoxError> {
            Ok(None)
        }

        fn apply(&mut self, _commands: Vec<()>, _mark: &[u8]) -> Result<Vec<()>, BoxError> {
            Err("read-only".into())
        }

        fn sync(&self) -> Result<(), BoxError> {
            Ok(())
        }

        fn query(&self, _query: ()) -> Result<(), BoxError> {
            Ok(())
        }

        fn image(&self) -> Result<Self::Image, BoxError> {
            Ok(self.0.clone())
        }

        fn write_image(image: Self::Image, out: &mut dyn Write) -> Result<(), BoxError> {
            for row in image {
                out.write_all(row.as_bytes())?;
            }
            Ok(())
        }

        fn read_image(&mut self, _version: u32, _input: &mut dyn io::Read) -> Result<(), BoxError> {
            Err("read-only".into())
        }
    }

    #[test]
    fn the_size_of_a_state_is_the_length_of_its_image() {
        let state = Rows(vec!["alice", "bob"]);
        let measure = Replica { state }.size().unwrap();
        assert_eq!(measure(), Ok(8));
    }
}
