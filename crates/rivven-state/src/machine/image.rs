//! Format of an image, which is the full data of a state as bytes. The same format is used on disk, between nodes and
//! in backups. An image has a header and the content, split into chunks (*pieces*) with checksums.

use std::io::{self, ErrorKind, Read, Write};

/// Maximum size in bytes of a piece, which is one checksummed chunk of an image.
const PIECE_BYTES: usize = 256 << 10;

/// Size in bytes of the header of each piece (chunk). The header holds the length and the checksum of the piece.
const HEAD_BYTES: usize = 8;

/// First byte of an encoded `Mark`: `SHORT_MARK` for the form without the field `migrated`, and `LONG_MARK` for the
/// form with it. Programs store marks beside their data, where a hash may cover them, so a mark has only one encoding.
const SHORT_MARK: u8 = 1;
const LONG_MARK: u8 = 2;

/// Tags in the trailer that may follow an image. `TRAILER_PENDING` is a keep-alive while the sender computes the
/// checksums of its data. The other two tags precede the fields of a [`Trailer`].
pub(crate) const TRAILER_PENDING: u8 = 0;
const TRAILER_SUM: u8 = 1;
const TRAILER_HASH: u8 = 2;

/// Checksums of the sender's data, which may follow an image.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Trailer {
    /// Sum that ignores the order of the bytes. No receiver uses it, but one of 0.1.5 expects it before the hash.
    pub(crate) sum: [u8; 8],
    /// Hash of the bytes in their order.
    pub(crate) hash: u64,
}

impl Trailer {
    pub(crate) fn to_bytes(self) -> Vec<u8> {
        [
            &[TRAILER_SUM][..],
            &self.sum,
            &[TRAILER_HASH],
            &self.hash.to_le_bytes(),
        ]
        .concat()
    }
}

/// Position of a replica's data: the Raft group that it belongs to, and the last command and migration that it
/// includes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Mark {
    /// Id of the state.
    pub(crate) id: u64,
    /// Generation of the state's Raft group.
    pub(crate) generation: u64,
    /// Index of the last applied command; 0 if no command of this Raft group has been applied yet.
    pub(crate) index: u64,
    /// Version of the newest migration that counts as done; 0 if there is none. The data either includes the migrations
    /// up to this version, or never needed them. These migrations must not be applied again.
    pub(crate) migrated: u32,
}

impl Mark {
    /// Whether `self` and `lowest` belong to the same Raft group, and `self.index` is at least `lowest.index`.
    pub(crate) const fn has_reached(self, lowest: Self) -> bool {
        self.id == lowest.id && self.generation == lowest.generation && self.index >= lowest.index
    }

    pub(crate) fn to_bytes(self) -> Vec<u8> {
        let numbers = [self.id, self.generation, self.index].map(u64::to_le_bytes);
        match self.migrated {
            0 => [&[SHORT_MARK], numbers.as_flattened()].concat(),
            migrated => [&[LONG_MARK], numbers.as_flattened(), &migrated.to_le_bytes()].concat(),
        }
    }

    pub(crate) fn from_bytes(mut bytes: &[u8]) -> Option<Self> {
        Self::read(&mut bytes).ok().filter(|_| bytes.is_empty())
    }

    fn read(input: &mut impl Read) -> io::Result<Self> {
        let [form] = read_array(input)?;
        if form != SHORT_MARK && form != LONG_MARK {
            return Err(damaged("it has the format of a later release"));
        }
        Ok(Self {
            id: u64::from_le_bytes(read_array(input)?),
            generation: u64::from_le_bytes(read_array(input)?),
            index: u64::from_le_bytes(read_array(input)?),
            migrated: match form {
                LONG_MARK => u32::from_le_bytes(read_array(input)?),
                _ => 0,
            },
        })
    }
}

fn read_array<const N: usize>(input: &mut (impl Read + ?Sized)) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    input.read_exact(&mut bytes).map(|()| bytes)
}

/// Writer of one image.
pub(crate) struct ImageWriter<W> {
    out: W,
    /// Buffer for the current piece (chunk): space for its header, followed by its content.
    piece: Vec<u8>,
    /// Running checksum over all pieces so far, so that a reader detects a missing piece.
    crc: u32,
}

impl<W: Write> ImageWriter<W> {
    pub(crate) fn new(out: W, version: u32, mark: Mark) -> Self {
        let piece = [&[0; HEAD_BYTES][..], &mark.to_bytes(), &version.to_le_bytes()].concat();
        Self { out, piece, crc: 0 }
    }

    /// Writes the buffered content, and then the empty piece that marks the end of the image.
    pub(crate) fn finish(mut self) -> io::Result<W> {
        if self.piece.len() > HEAD_BYTES {
            self.write_piece()?;
        }
        self.write_piece()?;
        Ok(self.out)
    }

    fn write_piece(&mut self) -> io::Result<()> {
        let (head, piece) = self.piece.split_at_mut(HEAD_BYTES);
        self.crc = crc32c::crc32c_append(self.crc, piece);
        let len = u32::try_from(piece.len()).map_err(io::Error::other)?;
        head.copy_from_slice([len, self.crc].map(u32::to_le_bytes).as_flattened());
        self.out.write_all(&self.piece)?;
        self.piece.truncate(HEAD_BYTES);
        Ok(())
    }
}

impl<W: Write> Write for ImageWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.piece.len() == HEAD_BYTES + PIECE_BYTES {
            self.write_piece()?;
        }
        let room = HEAD_BYTES + PIECE_BYTES - self.piece.len();
        let taken = bytes.get(..room).unwrap_or(bytes);
        self.piece.extend_from_slice(taken);
        Ok(taken.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Reader of the content of one image. It yields only bytes whose checksum is right.
pub(crate) struct ImageReader<'a> {
    /// Version of the program that has written the image.
    pub(crate) version: u32,
    pub(crate) mark: Mark,
    input: &'a mut dyn Read,
    piece: io::Cursor<Vec<u8>>,
    crc: u32,
    has_ended: bool,
    /// First error. Every later read fails too, so that a program cannot mistake the error for the end of the image.
    error: Option<String>,
}

impl<'a> ImageReader<'a> {
    pub(crate) fn new(input: &'a mut dyn Read) -> io::Result<Self> {
        let mut reader = Self {
            version: 0,
            mark: Mark::default(),
            input,
            piece: io::Cursor::default(),
            crc: 0,
            has_ended: false,
            error: None,
        };
        reader.mark = Mark::read(&mut reader)?;
        reader.version = u32::from_le_bytes(read_array(&mut reader)?);
        Ok(reader)
    }

    /// Returns the trailer, if the sender has appended one. Call this only after the whole content of the image has been
    /// read.
    pub(crate) fn trailer(&mut self) -> Option<Trailer> {
        let sum = self.trailer_field(TRAILER_SUM)?;
        let hash = u64::from_le_bytes(self.trailer_field(TRAILER_HASH)?);
        Some(Trailer { sum, hash })
    }

    /// First error that occurred while reading the image, such as an I/O error or a wrong checksum.
    pub(crate) fn error(&self) -> Option<&str> {
        self.error.as_deref()
    }

    fn trailer_field(&mut self, tag: u8) -> Option<[u8; 8]> {
        loop {
            match read_array(self.input).ok()? {
                [TRAILER_PENDING] => {}
                [found] if found == tag => return read_array(self.input).ok(),
                _ => return None,
            }
        }
    }

    fn read_piece(&mut self) -> io::Result<()> {
        let mut head = [[0; 4]; 2];
        self.input.read_exact(head.as_flattened_mut())?;
        let [len, crc] = head.map(u32::from_le_bytes);
        if len as usize > PIECE_BYTES {
            return Err(damaged("a piece is too long"));
        }
        let piece = self.piece.get_mut();
        piece.resize(len as usize, 0);
        self.input.read_exact(piece)?;
        self.crc = crc32c::crc32c_append(self.crc, piece);
        if self.crc != crc {
            return Err(damaged("a checksum is wrong"));
        }
        self.piece.set_position(0);
        self.has_ended = len == 0;
        Ok(())
    }
}

impl Read for ImageReader<'_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let is_used_up = self.piece.position() == self.piece.get_ref().len() as u64;
        if is_used_up && !self.has_ended && self.error.is_none() {
            self.error = self.read_piece().err().map(|error| error.to_string());
        }
        match &self.error {
            Some(cause) => Err(damaged(cause)),
            None => self.piece.read(out),
        }
    }
}

fn damaged(cause: &str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, cause)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MARK: Mark = Mark {
        id: 7,
        generation: 2,
        index: 300,
        migrated: 0,
    };

    #[test]
    fn a_mark_grows_only_with_a_migration() {
        let migrated = Mark { migrated: 4, ..MARK };
        let short = MARK.to_bytes();
        assert_eq!(migrated.to_bytes(), [&[2], &short[1..], &[4, 0, 0, 0]].concat());
        assert_eq!(Mark::from_bytes(&migrated.to_bytes()), Some(migrated));
        assert_eq!(Mark::from_bytes(&[&short[..], &[0]].concat()), None);
    }

    fn image(content: &[u8]) -> Vec<u8> {
        let mut writer = ImageWriter::new(Vec::new(), 3, MARK);
        writer.write_all(content).unwrap();
        writer.finish().unwrap()
    }

    fn content(mut image: &[u8]) -> io::Result<Vec<u8>> {
        let mut reader = ImageReader::new(&mut image)?;
        let mut content = Vec::new();
        reader.read_to_end(&mut content)?;
        assert_eq!((reader.version, reader.mark), (3, MARK));
        Ok(content)
    }

    #[test]
    fn content_of_any_size_comes_back() {
        for len in [0, 1, PIECE_BYTES - 29, PIECE_BYTES, 2 * PIECE_BYTES + 5] {
            assert_eq!(content(&image(&vec![9; len])).unwrap(), vec![9; len]);
        }
    }

    #[test]
    fn the_bytes_are_pinned_and_every_changed_or_missing_one_is_noticed() {
        let whole = image(b"bank");
        let piece = b"\x01\x07\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\0\x2c\x01\0\0\0\0\0\0\x03\0\0\0bank";
        let crc = crc32c::crc32c(piece).to_le_bytes();
        assert_eq!(whole, [&[33, 0, 0, 0], &crc, &piece[..], &[0; 4], &crc].concat());
        for at in 0..whole.len() {
            let mut changed = whole.clone();
            changed[at] ^= 1;
            assert!(
                content(&changed).is_err() && content(&whole[..at]).is_err(),
                "{at}"
            );
        }
    }

    #[test]
    fn a_trailer_has_the_sum_before_the_hash() {
        let encoded = [1, 7, 7, 7, 7, 7, 7, 7, 7, 2, 9, 0, 0, 0, 0, 0, 0, 0];
        let trailer = Trailer { sum: [7; 8], hash: 9 };
        assert_eq!(trailer.to_bytes(), encoded);
        let bytes = [&image(b"bank")[..], &[0, 0], &encoded].concat();
        let mut input = bytes.as_slice();
        let mut reader = ImageReader::new(&mut input).unwrap();
        reader.read_to_end(&mut Vec::new()).unwrap();
        assert_eq!(reader.trailer(), Some(trailer));
    }

    #[test]
    fn a_reader_reports_an_error_only_after_its_input_has_failed() {
        let mut bytes = image(b"bank");
        *bytes.last_mut().unwrap() ^= 1;
        let mut input = bytes.as_slice();
        let mut reader = ImageReader::new(&mut input).unwrap();
        assert_eq!(read_array::<4>(&mut reader).unwrap(), *b"bank");
        assert_eq!(reader.error(), None);

        // The second read must not look like the end of the image.
        for _ in 0..2 {
            assert!(reader.read_to_end(&mut Vec::new()).is_err());
            assert_eq!(reader.error(), Some("a checksum is wrong"));
        }
    }
}
