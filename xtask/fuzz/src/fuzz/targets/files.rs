//! Fuzz targets that damage one file of a directory, and then read the directory as `rivven-node check` or `verify` does.
//!
//! An input has a header of four bytes, and then the bytes that overwrite a part of the file. The first byte selects the
//! file. The next three are the position, little-endian. If their highest bit is set, the file ends after the new bytes.

use std::{fs, path::Path};

use anyhow::Result;
use rivven_backup::Progress;
use rivven_cluster::offline;

use super::{
    golden::{self, File},
    interface::Target,
};

/// Bit of the position that cuts the file short.
const CUTS: u32 = 1 << 23;

/// Size of the parts into which the valid input divides a file.
const PART_BYTES: usize = 1_024;

/// Start of a manifest, which a line with the checksum of the rest follows.
const MANIFEST_START: &[u8] = b"rivven-records 1\n";

pub(super) struct Files {
    files: Vec<File>,
    /// Reads the directory, and returns whether it is intact.
    read: fn(&Path) -> bool,
}

impl Files {
    pub(super) fn of_raft() -> Result<Self> {
        Ok(Self {
            files: golden::files(golden::NODE, |path| {
                path.starts_with("data-1/") && !path.contains("/state")
            })?,
            read: |dir| offline::check(&dir.join("data-1")).is_ok(),
        })
    }

    pub(super) fn of_states() -> Result<Self> {
        Ok(Self {
            files: golden::files(golden::NODE, |path| path.starts_with("data-1/states/words/"))?,
            read: |dir| rivven_state::check_files(dir.join("data-1")).is_ok_and(|files| !files.is_empty()),
        })
    }

    pub(super) fn of_records() -> Result<Self> {
        Ok(Self {
            files: golden::files(golden::NODE, |path| path.starts_with("records/"))?,
            read: |dir| {
                let replicas = rivven_log::offline::check(&dir.join("records"));
                replicas.is_ok_and(|replicas| replicas.iter().all(|replica| replica.error.is_none()))
            },
        })
    }

    pub(super) fn of_key_backup() -> Result<Self> {
        Ok(Self {
            files: golden::files(golden::BACKUPS, |path| path == "cluster.backup")?,
            read: |dir| offline::read_backup(&dir.join("cluster.backup")).is_ok(),
        })
    }

    pub(super) fn of_record_backup() -> Result<Self> {
        Ok(Self {
            files: golden::files(golden::BACKUPS, |path| path.starts_with("saved-records/"))?,
            read: |dir| {
                let damage = rivven_backup::verify(&dir.join("saved-records"), None, &Progress::default());
                damage.is_ok_and(|damage| damage.is_empty())
            },
        })
    }

    /// Writes the files with the damage that `input` describes, and returns whether they count as intact.
    fn read_damaged(&self, input: &[u8]) -> Result<bool> {
        let ([choice, low, middle, high], new) = match input.split_first_chunk() {
            Some((header, new)) => (*header, new),
            None => ([0; 4], &[][..]),
        };
        let dir = tempfile::tempdir()?;
        for (index, file) in self.files.iter().enumerate() {
            let mut bytes = file.bytes.clone();
            if index == usize::from(choice) % self.files.len() {
                damage(&mut bytes, u32::from_le_bytes([low, middle, high, 0]), new);
                mend_manifest(&mut bytes);
            }
            let path = dir.path().join(file.path);
            fs::create_dir_all(path.parent().unwrap_or(dir.path()))?;
            fs::write(path, bytes)?;
        }
        Ok((self.read)(dir.path()))
    }
}

impl Target for Files {
    fn corpus(&self) -> Vec<Vec<u8>> {
        let mut inputs = Vec::new();
        for (choice, file) in (0..).zip(&self.files) {
            let parts = (0_u32..).step_by(PART_BYTES).zip(file.bytes.chunks(PART_BYTES));
            for (position, part) in parts.filter(|(_, part)| part.iter().any(|byte| *byte != 0)) {
                let cuts = if file.bytes.len() < PART_BYTES { CUTS } else { 0 };
                let [low, middle, high, _] = (position | cuts).to_le_bytes();
                inputs.push([&[choice, low, middle, high], part].concat());
            }
        }
        inputs
    }

    fn feed(&mut self, input: &[u8]) -> bool {
        // The reader must return, with or without an error.
        self.read_damaged(input).is_ok()
    }
}

fn damage(bytes: &mut Vec<u8>, position: u32, new: &[u8]) {
    let start = (position & !CUTS) as usize % (bytes.len() + 1);
    let end = match position & CUTS {
        0 => bytes.len().min(start + new.len()),
        _ => bytes.len(),
    };
    bytes.splice(start..end, new.iter().copied());
}

/// Gives a manifest the right checksum, so that its damage reaches the code behind that check.
fn mend_manifest(bytes: &mut Vec<u8>) {
    let rest = bytes.strip_prefix(MANIFEST_START);
    if let Some(json) = rest.and_then(|rest| rest.get("01234567\n".len()..)) {
        let checksum = format!("{:08x}\n", crc32c::crc32c(json));
        *bytes = [MANIFEST_START, checksum.as_bytes(), json].concat();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_input_is_intact_and_some_empty_file_is_not() {
        for new in [
            Files::of_raft,
            Files::of_records,
            Files::of_key_backup,
            Files::of_record_backup,
        ] {
            let target = new().unwrap();
            let name = target.files[0].path;
            assert!(target.read_damaged(&target.corpus()[0]).unwrap(), "{name}");
            let mut emptied = (0..20).map(|choice| [choice, 0, 0, 0x80]);
            assert!(
                emptied.any(|input| !target.read_damaged(&input).unwrap()),
                "{name}"
            );
        }
        let states = Files::of_states().unwrap();
        assert!(states.read_damaged(&states.corpus()[0]).unwrap());
    }
}
