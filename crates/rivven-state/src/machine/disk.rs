//! Replica of a [`DiskState`].

use std::{
    any::Any,
    io::{self, Read as _, Write},
    path::Path,
};

use super::{
    checksums::{ChecksumReader, Checksums},
    failure::{Failure, command, run},
    interface::{
        Answer, Content, Hashing, Machine, Measure, Open, Opener, Queried, Reply, Timer, check_version,
    },
    program::Program,
};
use crate::{
    machine::image::{ImageReader, Mark},
    pin::Shapes,
    queue::Command,
    state::{BoxError, DiskState, HAS_DEFAULT_CONTENT, Origin},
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

    fn queries_may_block(&self) -> bool {
        true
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
        if let Some((image, source)) = image.zip(received)
            && image.version == S::VERSION
        {
            replica.check_equals_source(&source, image)?;
        }
        Ok(Box::new(replica))
    }
}

impl<S: DiskState> Replica<S> {
    /// Loads `image` into the state. Returns the checksums of the image's content.
    fn read_image(&mut self, image: &mut ImageReader<'_>) -> Result<Checksums, Failure> {
        check_version::<S>(image)?;
        let version = image.version;
        let mut input = ChecksumReader {
            input: image,
            checksums: Checksums::default(),
        };
        run("read_image", || {
            self.state.read_image(version, &mut input)?;
            match input.read(&mut [0])? {
                0 => Ok(()),
                _ => Err("it has not read the image to its end".into()),
            }
        })?;
        Ok(input.checksums)
    }

    /// Checks that this new replica has the same data as the sender of the image (full copy) `received`, from which the
    /// replica was filled. `source` has the checksums of that image.
    ///
    /// 1. The replica writes an image of its own. If both images are equal, the check passes.
    /// 2. The images differ, which proves nothing if equal data can give different images. If the sender has appended
    ///    the hash of its `write_content`, that hash decides.
    /// 3. A backup has no hash. The check then fails only on proof of a difference:
    ///    - The state has the default `write_content`, and so promises equal images for equal data.
    ///    - The image has the bytes of `write_content`, and differs from `source` in more than its order.
    fn check_equals_source(&self, source: &Checksums, received: &mut ImageReader<'_>) -> Result<(), Failure> {
        let image = Checksums::of(self.image()?)?;
        if image.hash() == source.hash() {
            return Ok(());
        }
        HAS_DEFAULT_CONTENT.set(false);
        let content = Checksums::of(self.comparable()?)?;
        let has_default_content = HAS_DEFAULT_CONTENT.get();
        let is_reordered = image.sum() == source.sum();
        let differs = match received.trailer() {
            Some(trailer) => trailer.hash != content.hash(),
            None => {
                let is_content = content.sum() == image.sum();
                is_content && (has_default_content || !is_reordered)
            }
        };
        if !differs {
            return Ok(());
        }
        let remedy = match is_reordered {
            true => {
                "it has the same bytes in another order. Read rows and columns in the order of `write_image`; if equal \
                 data can give different images, let `write_content` write sorted rows"
            }
            false => {
                "remove the rows that `open` creates in a new directory, and read all that `write_image` writes"
            }
        };
        run("read_image", || {
            Err(format!("the filled replica differs from the image; {remedy}").into())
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
    use crate::{
        machine::image::{ImageWriter, Trailer},
        state::Messages,
    };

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

    /// Rows of two columns. `read_image` swaps the columns if `SWAPS` is set, and otherwise sorts the rows.
    struct Pairs<const SWAPS: bool>(Vec<[u8; 2]>);

    /// Like [`Pairs`], but the order of the rows means nothing.
    struct UnorderedPairs<const SWAPS: bool>(Vec<[u8; 2]>);

    macro_rules! pairs {
        ($name:ident, $($write_content:item)?) => {
            impl<const SWAPS: bool> Messages for $name<SWAPS> {
                type Command = ();
                type Answer = ();
                type Query = ();
                type Reply = ();
            }

            impl<const SWAPS: bool> DiskState for $name<SWAPS> {
                type Image = Vec<[u8; 2]>;

                fn mark(&self) -> Result<Option<Vec<u8>>, BoxError> {
                    Ok(Some(Mark::default().to_bytes()))
                }

                fn apply(&mut self, commands: Vec<()>, _mark: &[u8]) -> Result<Vec<()>, BoxError> {
                    Ok(commands)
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
                    Ok(out.write_all(image.as_flattened())?)
                }

                fn read_image(&mut self, _version: u32, input: &mut dyn io::Read) -> Result<(), BoxError> {
                    let mut bytes = Vec::new();
                    input.read_to_end(&mut bytes)?;
                    self.0 = bytes.chunks(2).map(|row| [row[0], row[1]]).collect();
                    match SWAPS {
                        true => self.0.iter_mut().for_each(|row| row.reverse()),
                        false => self.0.sort_unstable(),
                    }
                    Ok(())
                }

                $($write_content)?
            }
        };
    }

    pairs!(Pairs,);
    pairs!(
        UnorderedPairs,
        fn write_content(mut image: Self::Image, out: &mut dyn Write) -> Result<(), BoxError> {
            image.sort_unstable();
            Self::write_image(image, out)
        }
    );

    #[derive(Clone, Copy, Debug)]
    enum Sender {
        Backup,
        Current,
    }

    const SENDERS: [Sender; 2] = [Sender::Backup, Sender::Current];

    /// Whether a copy of a state with these `rows` may serve.
    fn is_accepted<S: DiskState>(new: fn(Vec<[u8; 2]>) -> S, rows: &[[u8; 2]], sender: Sender) -> bool {
        let source = Replica {
            state: new(rows.to_vec()),
        };
        let mut image = ImageWriter::new(Vec::new(), 1, Mark::default());
        source.image().unwrap()(&mut image).unwrap();
        let mut bytes = image.finish().unwrap();
        let content = Checksums::of(source.comparable().unwrap()).unwrap();
        let sum = content.sum().to_bytes();
        let trailer = match sender {
            Sender::Backup => None,
            Sender::Current => Some(Trailer {
                sum,
                hash: content.hash(),
            }),
        };
        bytes.extend(trailer.into_iter().flat_map(Trailer::to_bytes));
        let mut input = bytes.as_slice();
        let mut image = ImageReader::new(&mut input).unwrap();
        let opener = OnDisk(|_: &Path| Ok::<S, BoxError>(new(Vec::new())));
        let created = opener.create(Path::new("unused"), Mark::default(), Some(&mut image));
        created
            .inspect_err(|failure| assert!(failure.to_string().contains("another order"), "{failure}"))
            .is_ok()
    }

    #[test]
    fn a_copy_with_swapped_columns_or_rows_is_refused() {
        for sender in SENDERS {
            assert!(!is_accepted(Pairs::<true>, &[[1, 2]], sender), "{sender:?}");
            assert!(
                !is_accepted(Pairs::<false>, &[[3, 4], [1, 2]], sender),
                "{sender:?}"
            );
        }
        assert!(!is_accepted(UnorderedPairs::<true>, &[[1, 2]], Sender::Current));
    }

    #[test]
    fn a_right_copy_is_accepted_from_every_sender_also_if_its_image_has_another_order() {
        for sender in SENDERS {
            assert!(
                is_accepted(Pairs::<false>, &[[1, 2], [3, 4]], sender),
                "{sender:?}"
            );
            assert!(
                is_accepted(UnorderedPairs::<false>, &[[3, 4], [1, 2]], sender),
                "{sender:?}"
            );
        }
    }

    #[test]
    fn the_size_of_a_state_is_the_length_of_its_image() {
        let state = Rows(vec!["alice", "bob"]);
        let measure = Replica { state }.size().unwrap();
        assert_eq!(measure(), Ok(8));
    }
}
