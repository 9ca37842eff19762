//! Inputs that earlier runs have found, which are kept in git. Each target has a file with one input per line, in base64.

use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result};
use data_encoding::BASE64;

const DIR: &str = "xtask/libfuzzer/corpus";

/// Most bytes of the inputs of one target, and of one input. They keep the repository and the replay small.
const MAX_BYTES: usize = 8 << 10;
const MAX_INPUT_BYTES: usize = 1 << 10;
const MAX_INPUTS: usize = 100;

pub(super) fn read(root: &Path, target: &str) -> Result<Vec<Vec<u8>>> {
    let path = path(root, target);
    if !path.exists() {
        return Ok(Vec::new());
    }
    let text = fs::read_to_string(&path)?;
    let inputs: Result<_, _> = text.lines().map(|line| BASE64.decode(line.as_bytes())).collect();
    inputs.with_context(|| format!("{} is not base64", path.display()))
}

/// Replaces the corpus of `target` by a sample of `inputs`. Returns the size of the sample.
pub(super) fn write(root: &Path, target: &str, inputs: Vec<Vec<u8>>) -> Result<usize> {
    let kept = sample(inputs);
    let lines = kept.iter().map(|input| BASE64.encode(input) + "\n");
    fs::create_dir_all(root.join(DIR))?;
    fs::write(path(root, target), String::from_iter(lines))?;
    Ok(kept.len())
}

fn path(root: &Path, target: &str) -> PathBuf {
    root.join(DIR).join(format!("{target}.txt"))
}

/// Every n-th input by length, for the lowest n that fits the limits. The shortest alone would reach only early errors.
fn sample(mut inputs: Vec<Vec<u8>>) -> Vec<Vec<u8>> {
    inputs.retain(|input| (1..=MAX_INPUT_BYTES).contains(&input.len()));
    inputs.sort_by_key(|input| (input.len(), input.clone()));
    let fits = |sample: &Vec<Vec<u8>>| {
        sample.len() <= MAX_INPUTS && sample.iter().map(Vec::len).sum::<usize>() <= MAX_BYTES
    };
    let mut samples = (1..=inputs.len()).map(|step| inputs.iter().step_by(step).cloned().collect());
    samples.find(fits).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_saved_corpus_fits_the_limits_and_keeps_long_inputs() {
        let root = tempfile::tempdir().unwrap();
        let inputs = (0..2 * MAX_INPUT_BYTES).map(|length| vec![7; length]);
        write(root.path(), "target", inputs.collect()).unwrap();
        let saved = read(root.path(), "target").unwrap();
        assert!(saved.concat().len() <= MAX_BYTES);
        assert!(saved.last().unwrap().len() > MAX_INPUT_BYTES / 2);
    }
}
