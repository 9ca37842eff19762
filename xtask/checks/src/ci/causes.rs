//! Causes of a failed step. They are repeated at the end of a run, because often only the end of the output is kept.

use std::{
    fs::File,
    io::{self, Read, Write as _},
    path::Path,
    sync::mpsc::{Receiver, channel},
    thread,
};

/// Most lines that are repeated for one step.
const MAX_LINES: usize = 8;

/// Copies `output` to standard output and to the file `log`. The receiver wakes at its end.
pub(super) fn copy(
    mut output: impl Read + Send + 'static,
    log: &Path,
) -> io::Result<Receiver<io::Result<()>>> {
    let mut log = File::create(log)?;
    let (ended, end) = channel();
    let mut copy = move || {
        let mut buffer = [0; 8 << 10];
        while let count @ 1.. = output.read(&mut buffer)? {
            let (bytes, _) = buffer.split_at(count);
            log.write_all(bytes)?;
            io::stdout().write_all(bytes)?;
        }
        io::stdout().flush()
    };
    thread::Builder::new().spawn(move || ended.send(copy()))?;
    Ok(end)
}

/// Lines that name a failed scenario or test, with the message of a panic.
pub(super) fn of(output: &str) -> impl Iterator<Item = &str> {
    let mut follows_panic = false;
    let is_cause = move |line: &&str| {
        let is_panic = line.contains(" panicked at ");
        std::mem::replace(&mut follows_panic, is_panic) || is_panic || line.starts_with("FAIL ")
    };
    output.lines().filter(is_cause).take(MAX_LINES)
}

#[cfg(test)]
mod tests {
    #[test]
    fn failed_scenarios_and_panics_are_causes() {
        let output = "ok    smoke\nFAIL  nemesis: no verdict\nlog\nthread 'x' panicked at a.rs:1:\nnever: a leader\nnote";
        let expected = [
            "FAIL  nemesis: no verdict",
            "thread 'x' panicked at a.rs:1:",
            "never: a leader",
        ];
        assert_eq!(Vec::from_iter(super::of(output)), expected);
    }
}
