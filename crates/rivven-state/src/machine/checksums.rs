//! [`Checksums`]: compares two streams of bytes that are too long to keep in memory.

use std::io::{self, Read, Write};

use xxhash_rust::xxh3::Xxh3;

use super::{byte_sum::ByteSum, failure::Failure, interface::Content};

/// Checksums of the bytes that were written so far.
#[derive(Default)]
pub(crate) struct Checksums {
    ordered: Box<Xxh3>,
    sum: ByteSum,
}

impl Checksums {
    pub(super) fn of(content: Content) -> Result<Self, Failure> {
        let mut checksums = Self::default();
        content(&mut checksums).map(|()| checksums)
    }

    /// Hash of the bytes in their order. Equal hashes show that the bytes are equal.
    pub(crate) fn hash(&self) -> u64 {
        self.ordered.digest()
    }

    /// Sum of the bytes. Different sums show that the bytes differ in more than their order.
    pub(crate) const fn sum(&self) -> ByteSum {
        self.sum
    }
}

impl Write for Checksums {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.ordered.update(bytes);
        self.sum.add(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Reader that computes the checksums of the bytes that it yields.
pub(super) struct ChecksumReader<R> {
    pub(super) input: R,
    pub(super) checksums: Checksums,
}

impl<R: Read> Read for ChecksumReader<R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let read = self.input.read(out)?;
        self.checksums.write(out.get(..read).unwrap_or_default())
    }
}
