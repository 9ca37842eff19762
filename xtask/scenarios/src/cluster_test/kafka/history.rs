//! [`History`]: the lines of all clients, and the checks of them. Pure.
//!
//! All clients write whole lines to one pipe, so the order of the lines is that of the events.
//!
//! | Line | Meaning |
//! |---|---|
//! | `acknowledged PARTITION OFFSET` | the Python producer has an answer; a negative offset is unknown |
//! | `assigned NAME PARTITION…`, `revoked NAME PARTITION…` | a consumer is about to begin, or has stopped |
//! | `consumed NAME PARTITION OFFSET VALUE` | a consumer has a record |
//! | `committed GROUP PARTITION OFFSET` | the group had this offset a moment ago |
//! | `killed NAME` | the process of a consumer has ended |
//! | `stored PARTITION OFFSET VALUE` | the log has this record at the end |
//! | `attributes KEY TIME HEADERS VALUE` | that record has these |
//!
//! kcat has its own words for the first three. Each client has a producer and a group of its name, and consumers of its
//! name with a number. The value of a record is `CLIENT-NUMBER`.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, Result, ensure};
use tokio::time::Instant;

pub(super) const KCAT: &str = "kcat";
pub(super) const PYTHON: &str = "python";
pub(super) const CLIENTS: [&str; 2] = [KCAT, PYTHON];

/// One key for each partition of the topic, by the partitioner of librdkafka.
pub(super) const KEYS: [&str; 6] = ["7", "2", "17", "9", "4", "0"];

/// Partition and offset.
type Position = (u64, u64);

/// Events so far.
#[derive(Debug, Default)]
pub(super) struct History {
    /// Answers to each producer, with the position if it has learnt it.
    acknowledged: BTreeMap<&'static str, Vec<Option<Position>>>,
    shares: BTreeMap<(&'static str, u64), Share>,
    /// Value that consumers have seen at each position.
    seen: BTreeMap<Position, String>,
    /// Time at which each group has first consumed each value.
    arrivals: BTreeMap<(&'static str, String), Instant>,
    stored: BTreeMap<Position, String>,
    /// Number of records that a group has consumed again.
    pub(super) repeats: usize,
}

/// State of one partition in one group.
#[derive(Debug, Default)]
struct Share {
    owner: Option<Owner>,
    /// Offset after the last record that the group has consumed.
    end: u64,
    committed: u64,
}

#[derive(Debug)]
struct Owner {
    name: String,
    /// Lowest offset that it may consume: the commit before its assignment, and then the one after its last record.
    next: u64,
    has_begun: bool,
}

impl History {
    /// Adds a line. Fails if it shows a violation; lines of other forms are ignored.
    pub(super) fn add(&mut self, now: Instant, line: &str) -> Result<()> {
        let words: Vec<_> = line.split([' ', '(', ')', '[', ']', ',', ':']).collect();
        let words: Vec<_> = words.into_iter().filter(|word| !word.is_empty()).collect();
        match words[..] {
            ["acknowledged", partition, offset] => self.acknowledge(PYTHON, partition, offset),
            ["%", "Message", "delivered", _, _, partition, _, offset, ..] => {
                self.acknowledge(KCAT, partition, offset)
            }
            ["assigned", name, ref partitions @ ..] => self.assign(name, partitions)?,
            ["revoked", name, ref partitions @ ..] => self.revoke(client_of(name)?, partitions),
            ["%", "Group", KCAT, "rebalanced", "memberid", ref rest @ ..] => match rest {
                // The id of a member begins with its client id. It is empty once the member is unknown.
                [id, "assigned", partitions @ ..] => {
                    self.assign(id.split('-').next().unwrap_or(id), partitions)?
                }
                [_, "revoked", partitions @ ..] | ["revoked", partitions @ ..] => {
                    self.revoke(KCAT, partitions)
                }
                _ => {}
            },
            ["consumed", name, partition, offset, value, ..] => {
                self.consume(now, name, (partition.parse()?, offset.parse()?), value)?;
            }
            ["committed", group, partition, offset] => {
                let share = self
                    .shares
                    .entry((client_of(group)?, partition.parse()?))
                    .or_default();
                share.committed = share.committed.max(offset.parse()?);
            }
            ["killed", name] => {
                for share in self.shares.values_mut() {
                    share.owner.take_if(|owner| owner.name == name);
                }
            }
            ["stored", partition, offset, value, ..] => {
                self.stored
                    .insert((partition.parse()?, offset.parse()?), value.to_owned());
            }
            ["attributes", ref attributes @ ..] => check_attributes(attributes)?,
            _ => {}
        }
        Ok(())
    }

    /// Time at which `group` has first consumed record `number` of `producer`.
    pub(super) fn arrival(&self, group: &'static str, producer: &str, number: usize) -> Option<Instant> {
        self.arrivals
            .get(&(group, format!("{producer}-{number}")))
            .copied()
    }

    /// Whether consumer `name` has a partition, and has consumed from it.
    pub(super) fn is_working(&self, name: &str) -> bool {
        let mut owners = self.shares.values().filter_map(|share| share.owner.as_ref());
        owners.any(|owner| owner.name == name && owner.has_begun)
    }

    /// Whether both groups have committed all that they have consumed.
    pub(super) fn is_committed(&self) -> bool {
        self.shares.values().all(|share| share.committed == share.end)
    }

    /// Checks the stored records, after each producer has sent `sent`.
    pub(super) fn check_log(&self, sent: usize) -> Result<()> {
        for producer in CLIENTS {
            let mut last = BTreeMap::new();
            let mut numbers = BTreeSet::new();
            let mut positions = BTreeSet::new();
            for (position, value) in &self.stored {
                let Some(number) = value
                    .strip_prefix(producer)
                    .and_then(|rest| rest.strip_prefix('-'))
                else {
                    continue;
                };
                let number: usize = number.parse()?;
                ensure!(numbers.insert(number), "{value} is stored twice");
                let earlier = last.insert(position.0, number);
                ensure!(earlier < Some(number), "{value} is stored after a later record");
                positions.insert(*position);
            }
            let answers = self.acknowledged.get(producer).map_or(&[][..], Vec::as_slice);
            ensure!(
                answers.len() == sent,
                "{producer} has {} acknowledgements of {sent}",
                answers.len()
            );
            ensure!(
                numbers.iter().copied().eq(0..sent),
                "{} records of {producer} are stored, not {sent}",
                numbers.len()
            );
            for position in answers.iter().flatten() {
                ensure!(
                    positions.remove(position),
                    "{producer} was given the wrong position {position:?}"
                );
            }
        }
        ensure!(
            self.seen == self.stored,
            "the consumed records differ from the stored ones"
        );
        for (group, (partition, offset)) in CLIENTS
            .iter()
            .flat_map(|group| self.stored.keys().map(move |at| (*group, at)))
        {
            let share = self.shares.get(&(group, *partition));
            let is_consumed = share.is_some_and(|share| *offset < share.end);
            ensure!(
                is_consumed,
                "group {group} lacks offset {offset} of partition {partition}"
            );
        }
        Ok(())
    }

    fn acknowledge(&mut self, producer: &'static str, partition: &str, offset: &str) {
        let position = partition.parse().ok().zip(offset.parse().ok());
        self.acknowledged.entry(producer).or_default().push(position);
    }

    fn assign(&mut self, name: &str, partitions: &[&str]) -> Result<()> {
        for partition in numbers(partitions) {
            let share = self.shares.entry((client_of(name)?, partition)).or_default();
            let owner = Owner {
                name: name.to_owned(),
                next: share.committed,
                has_begun: false,
            };
            let other = share.owner.replace(owner).map(|other| other.name);
            ensure!(
                other.is_none(),
                "partition {partition} has two owners, {name} and {}",
                other.unwrap_or_default()
            );
        }
        Ok(())
    }

    fn revoke(&mut self, group: &'static str, partitions: &[&str]) {
        for partition in numbers(partitions) {
            self.shares.entry((group, partition)).or_default().owner = None;
        }
    }

    fn consume(&mut self, now: Instant, name: &str, position: Position, value: &str) -> Result<()> {
        let (partition, offset) = position;
        let group = client_of(name)?;
        let share = self.shares.entry((group, partition)).or_default();
        let owner = share.owner.as_mut().filter(|owner| owner.name == name);
        let owner =
            owner.with_context(|| format!("{name} consumes partition {partition} without owning it"))?;
        let highest = if owner.has_begun { owner.next } else { share.end };
        ensure!(
            offset >= owner.next,
            "{name} repeats {position:?}, and should be at {}",
            owner.next
        );
        ensure!(
            offset <= highest,
            "{name} skips from offset {highest} to {position:?}"
        );
        (owner.next, owner.has_begun) = (offset + 1, true);
        self.repeats += usize::from(offset < share.end);
        share.end = share.end.max(offset + 1);
        let first = self.seen.entry(position).or_insert_with(|| value.to_owned());
        ensure!(first == value, "{position:?} was {first}, and is {value}");
        self.arrivals.entry((group, value.to_owned())).or_insert(now);
        Ok(())
    }
}

/// Client of a consumer, whose name is also that of its group.
fn client_of(name: &str) -> Result<&'static str> {
    let client = CLIENTS.into_iter().find(|client| name.starts_with(client));
    client.with_context(|| format!("there is no consumer {name}"))
}

/// Numbers among `words`; kcat puts the topic before each.
fn numbers(words: &[&str]) -> impl Iterator<Item = u64> {
    words.iter().filter_map(|word| word.parse().ok())
}

/// Checks that a record has come back with the key, the time and the header that its producer has given it.
fn check_attributes(words: &[&str]) -> Result<()> {
    /// Time of the first record of the Python producer. kcat takes that of its clock.
    const FIRST_TIME_MS: usize = 1_600_000_000_000;
    let is_right = || {
        let [key, time_ms, header, value, ..] = *words else {
            return None;
        };
        let (client, number) = value.split_once('-')?;
        let number: usize = number.parse().ok()?;
        let time_ms: usize = time_ms.parse().ok()?;
        let has_time = (time_ms == FIRST_TIME_MS + number) == (client == PYTHON);
        Some(has_time && key == *KEYS.get(number % KEYS.len())? && header == format!("from={client}"))
    };
    ensure!(
        is_right() == Some(true),
        "a record has other attributes than it was sent with: {:?}",
        words.get(..4)
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Two records of each producer. `python2` takes over from `python1`, and repeats one.
    const VALID: &str = "\
% Message delivered to partition 0 (offset 0) on broker 1
% Message delivered to partition 0 (offset 1) on broker 1
acknowledged 0 2
acknowledged 0 -1001
% Group kcat rebalanced (memberid kcat1-7f-classic): assigned: orders [0]
consumed kcat1 0 0 kcat-0
consumed kcat1 0 1 kcat-1
% Group kcat rebalanced (memberid ): revoked: orders [0]
% Group kcat rebalanced (memberid kcat2-3a-classic): assigned: orders [0]
consumed kcat2 0 2 python-0
consumed kcat2 0 3 python-1
assigned python1 0
consumed python1 0 0 kcat-0
consumed python1 0 1 kcat-1
committed python 0 1
killed python1
assigned python2 0
consumed python2 0 1 kcat-1
consumed python2 0 2 python-0
consumed python2 0 3 python-1
stored 0 0 kcat-0
stored 0 1 kcat-1
stored 0 2 python-0
stored 0 3 python-1";

    fn check(lines: &str) -> Result<()> {
        let mut history = History::default();
        lines
            .lines()
            .try_for_each(|line| history.add(Instant::now(), line))?;
        history.check_log(2)
    }

    #[test]
    fn each_violation_is_found() {
        check(VALID).unwrap();
        for (valid, wrong, finding) in [
            ("killed python1", "", "two owners"),
            ("(memberid ): revoked", "", "two owners"),
            ("consumed kcat2 0 3", "consumed kcat1 0 3", "without owning it"),
            ("committed python 0 1", "committed python 0 2", "python2 repeats"),
            ("consumed kcat2 0 3", "consumed kcat2 0 2", "kcat2 repeats"),
            ("consumed kcat2 0 2", "", "kcat2 skips"),
            ("consumed python2 0 2", "", "python2 skips"),
            ("consumed python2 0 3", "", "group python lacks offset 3"),
            (
                "python2 0 1 kcat-1",
                "python2 0 1 kcat-0",
                "was kcat-1, and is kcat-0",
            ),
            ("stored 0 1 kcat-1", "stored 0 1 kcat-0", "stored twice"),
            ("stored 0 0 kcat-0", "stored 0 4 kcat-0", "after a later record"),
            ("stored 0 3 python-1", "", "1 records of python are stored"),
            ("stored 0 3", "stored 0 4", "differ from the stored"),
            ("acknowledged 0 2", "acknowledged 0 1", "wrong position"),
            ("acknowledged 0 2", "", "1 acknowledgements of 2"),
        ] {
            let error = check(&VALID.replace(valid, wrong)).unwrap_err().to_string();
            assert!(error.contains(finding), "{valid} -> {wrong}: {error}");
        }
    }
}
