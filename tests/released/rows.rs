//! Unpacks the files that releases have written.
//!
//! Each file in `tests/golden` lists files: `file PATH SIZE`, then the rows of 64 bytes that are not zero, each after its
//! position.

use std::{fs, path::Path};

pub(crate) fn unpack(rows: &str, dir: &Path) {
    for file in rows.split("file ").skip(1) {
        let mut lines = file.lines().map(|line| line.split_once(' ').unwrap());
        let (name, size) = lines.next().unwrap();
        let mut bytes = vec![0; size.parse().unwrap()];
        for (at, row) in lines {
            let values = (0..row.len())
                .step_by(2)
                .map(|digit| u8::from_str_radix(&row[digit..digit + 2], 16));
            let place = bytes[at.parse::<usize>().unwrap()..].iter_mut();
            place.zip(values).for_each(|(byte, value)| *byte = value.unwrap());
        }
        fs::create_dir_all(dir.join(name).parent().unwrap()).unwrap();
        fs::write(dir.join(name), bytes).unwrap();
    }
}
