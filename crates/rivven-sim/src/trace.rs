//! Record of all events of a run: counted, hashed, and optionally written to a file.

use std::{
    collections::{BTreeMap, VecDeque},
    fmt::{self, Write as _},
    io::Write,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use tokio::time::Instant;

/// Record of a run. Clones share it.
#[derive(Clone)]
pub struct Trace(Arc<Mutex<Record>>);

struct Record {
    began: Instant,
    hash: u64,
    events: u64,
    line: String,
    out: Option<Box<dyn Write + Send>>,
    violations: Vec<String>,
    last: VecDeque<String>,
    /// Number of times that the checks have looked at the nodes.
    looks: u64,
    counts: BTreeMap<String, u64>,
}

/// Maximum number of violations that are stored.
const MAX_VIOLATIONS: usize = 100;

/// Number of events kept for the report of a failure.
const MAX_LAST_EVENTS: usize = 200;

impl fmt::Debug for Trace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let record = self.record();
        f.debug_struct("Trace")
            .field("hash", &record.hash)
            .field("events", &record.events)
            .finish_non_exhaustive()
    }
}

impl Trace {
    /// Creates a record that starts at the current time. Each event is written as a line to `out`.
    ///
    /// Must be called on the runtime of the simulation, whose clock gives the times of the events.
    #[must_use]
    pub fn new(out: Option<Box<dyn Write + Send>>) -> Self {
        Self(Arc::new(Mutex::new(Record {
            began: Instant::now(),
            hash: 0xCBF2_9CE4_8422_2325,
            events: 0,
            line: String::new(),
            out,
            violations: Vec::new(),
            last: VecDeque::new(),
            looks: 0,
            counts: BTreeMap::new(),
        })))
    }

    /// Records an event. Equal runs record equal events at equal times.
    pub fn event(&self, what: fmt::Arguments<'_>) {
        self.record().event(what);
    }

    /// Records a violation of a checked property.
    pub fn violation(&self, mut what: String) {
        // The error of the standard library for the path of a simulated disk.
        if what.contains("unexpected NUL byte") {
            what.push_str("; `std::fs` cannot reach a simulated disk: use `rivven_disk` below `Node::dir`");
        }
        let mut record = self.record();
        record.event(format_args!("VIOLATION {what}"));
        if record.violations.len() < MAX_VIOLATIONS {
            record.violations.push(what);
        }
    }

    /// Number of events so far, which identifies a point of the run.
    #[must_use]
    pub fn moment(&self) -> u64 {
        self.record().events
    }

    /// Hash over all events.
    #[must_use]
    pub fn hash(&self) -> u64 {
        self.record().hash
    }

    /// Violations so far. At most 100 are stored.
    #[must_use]
    pub fn violations(&self) -> Vec<String> {
        self.record().violations.clone()
    }

    /// Records that simulated time goes on.
    pub(crate) fn look(&self) {
        self.record().looks += 1;
    }

    pub(crate) fn looks(&self) -> u64 {
        self.record().looks
    }

    /// Counts something by name, so that a run can show what it has tested.
    pub fn count(&self, name: &str) {
        let mut record = self.record();
        match record.counts.get_mut(name) {
            Some(count) => *count += 1,
            None => drop(record.counts.insert(name.to_owned(), 1)),
        }
    }

    /// Makes a name appear in the counts even if it is never counted, so that a sweep can miss it.
    pub(crate) fn list(&self, name: String) {
        self.record().counts.entry(name).or_default();
    }

    /// Counts by name.
    #[must_use]
    pub fn counts(&self) -> BTreeMap<String, u64> {
        self.record().counts.clone()
    }

    /// The last events, at most `count` and at most 200.
    #[must_use]
    pub(crate) fn last_events(&self, count: usize) -> Vec<String> {
        let record = self.record();
        let skipped = record.last.len().saturating_sub(count);
        record.last.iter().skip(skipped).cloned().collect()
    }

    fn record(&self) -> MutexGuard<'_, Record> {
        // The record remains usable after a panic.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Record {
    fn event(&mut self, what: fmt::Arguments<'_>) {
        self.line.clear();
        let time = self.began.elapsed();
        // Writing into a string cannot fail.
        let _ = write!(self.line, "{:>10.3} {what}", time.as_secs_f64());
        for byte in self.line.bytes() {
            self.hash = (self.hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01B3);
        }
        self.events += 1;
        if self.last.len() >= MAX_LAST_EVENTS {
            self.last.pop_front();
        }
        self.last.push_back(self.line.clone());
        if let Some(out) = &mut self.out {
            // The run continues if the output fails.
            let _ = writeln!(out, "{}", self.line);
        }
    }
}
