//! Checks a file of histories for linearizability. Each line is one history, as a JSON list of records.

mod history;

use std::{error::Error, time::Duration};

use porcupine_rs::{CheckResult, Model, check_operations_timeout};

use self::history::{JobStep, Operation, Record, TxnAnswer, Value};

/// Time limit of the search in one history. A history that exceeds it fails the check.
const SEARCH_LIMIT: Duration = Duration::from_secs(60);

/// Sequential specification of a pair of keys.
#[derive(Clone, Debug)]
struct Pair;

impl Model for Pair {
    type State = [Value; 2];
    type Op = Operation;
    type Metadata = ();

    fn init() -> Self::State {
        [0; 2]
    }

    fn step(state: &Self::State, operation: &Operation) -> (bool, Self::State) {
        let mut next = *state;
        let legal = match *operation {
            Operation::Put { key, value } => {
                next[key] = value;
                true
            }
            Operation::Get { key, found } => state[key] == found,
            Operation::Txn {
                expected,
                value,
                answer,
            } => {
                let matches = state[0] == expected;
                if matches {
                    next = [value; 2];
                }
                match answer {
                    TxnAnswer::Written => matches,
                    TxnAnswer::Found(found) => !matches && found == *state,
                    TxnAnswer::Unknown => true,
                }
            }
            Operation::Pay {
                to,
                is_minted,
                cents,
                paid,
            } => {
                let pays = is_minted || state[1 - to] >= cents;
                if pays {
                    next[to] += cents;
                    next[1 - to] -= if is_minted { 0 } else { cents };
                }
                paid.is_none_or(|paid| paid == pays)
            }
            Operation::Add { amount, total } => {
                next = [state[0] + 1, state[1] + amount];
                total.is_none_or(|total| total == next)
            }
            Operation::Total(found) => found == *state,
            Operation::Job(step) => return job_step(*state, step),
        };
        (legal, next)
    }
}

/// Phases of a job. Between `QUEUED` and `FINISHED`, the phase is `QUEUED` plus the number of its last known try.
const ABSENT: Value = 0;
const QUEUED: Value = 1;
const FINISHED: Value = Value::MAX - 2;
const DEAD: Value = Value::MAX - 1;
const ENDED: Value = Value::MAX;

/// Sequential specification of one job, whose state is its phase and the time up to which it is hidden.
fn job_step([phase, hidden_until]: [Value; 2], step: JobStep) -> (bool, [Value; 2]) {
    let is_queued = (QUEUED..FINISHED).contains(&phase);
    match step {
        JobStep::Put => (phase == ABSENT, [QUEUED, 0]),
        // A try is unknown if the answer to its worker was lost.
        JobStep::Take {
            tries,
            answered_ms,
            hidden_until_ms,
        } => (
            is_queued && QUEUED + tries > phase && answered_ms >= hidden_until,
            [QUEUED + tries, hidden_until_ms],
        ),
        // One of unknown outcome may have been refused, and is then placed after the end.
        JobStep::Finish { tries } => (
            phase == QUEUED + tries || phase == ENDED,
            [phase.max(FINISHED), 0],
        ),
        JobStep::Report => (is_queued || phase == DEAD, [DEAD, 0]),
        JobStep::End => (!is_queued, [ENDED, 0]),
    }
}

fn check(history: &[Record]) -> CheckResult {
    let operations = history.iter().map(|record| porcupine_rs::Operation::<Pair> {
        client_id: None,
        call_time: record.called_us,
        return_time: record.answered_us.unwrap_or(i64::MAX),
        op: record.operation,
        metadata: None,
    });
    check_operations_timeout(&operations.collect::<Vec<_>>(), SEARCH_LIMIT)
}

fn main() -> Result<(), Box<dyn Error>> {
    let file = std::env::args().nth(1).ok_or("usage: porcupine FILE")?;
    for (number, line) in (1..).zip(std::fs::read_to_string(&file)?.lines()) {
        let verdict = match check(&serde_json::from_str::<Vec<Record>>(line)?) {
            CheckResult::Ok => continue,
            CheckResult::Illegal => "is not linearizable",
            CheckResult::Unknown => "could not be checked in time",
        };
        return Err(format!("the history in line {number} of {file} {verdict}").into());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::{Operation::*, TxnAnswer::*, *};

    /// Checks operations that follow one another. Those with `false` have an unknown outcome.
    fn linearizable(operations: &[(Operation, bool)]) -> bool {
        let records = (0..).zip(operations).map(|(at, &(operation, answered))| Record {
            called_us: 2 * at,
            answered_us: answered.then_some(2 * at + 1),
            operation,
        });
        check(&records.collect::<Vec<_>>()) == CheckResult::Ok
    }

    fn put(value: Value, answered: bool) -> (Operation, bool) {
        (Put { key: 0, value }, answered)
    }

    fn get(key: usize, found: Value) -> (Operation, bool) {
        (Get { key, found }, true)
    }

    fn txn(expected: Value, value: Value, answer: TxnAnswer) -> (Operation, bool) {
        let operation = Txn {
            expected,
            value,
            answer,
        };
        (operation, !matches!(answer, Unknown))
    }

    #[test]
    fn stale_reads_and_lost_writes_are_rejected() {
        assert!(linearizable(&[put(1, true), put(2, true), get(0, 2)]));
        assert!(!linearizable(&[put(1, true), put(2, true), get(0, 1)]));
        assert!(!linearizable(&[put(1, true), get(0, 0)]));
    }

    #[test]
    fn a_write_of_unknown_outcome_takes_effect_late_or_never_but_only_once() {
        assert!(linearizable(&[put(1, false), get(0, 0), get(0, 1)]));
        assert!(linearizable(&[put(1, false), get(0, 0)]));
        assert!(!linearizable(&[
            put(1, false),
            get(0, 1),
            put(2, true),
            get(0, 1)
        ]));
    }

    #[test]
    fn a_transfer_needs_funds_and_is_applied_once() {
        let pay = |to, is_minted, paid: Option<bool>| {
            (
                Pay {
                    to,
                    is_minted,
                    cents: 5,
                    paid,
                },
                paid.is_some(),
            )
        };
        let funded = pay(0, true, Some(true));
        assert!(linearizable(&[
            funded,
            pay(1, false, Some(true)),
            pay(1, false, Some(false)),
            get(1, 5)
        ]));
        assert!(!linearizable(&[funded, pay(1, false, Some(false))]));
        assert!(!linearizable(&[pay(0, true, None), get(0, 10)]));
    }

    #[test]
    fn a_call_to_a_tally_is_neither_lost_nor_doubled() {
        let add = |amount, total: Option<[Value; 2]>| (Add { amount, total }, total.is_some());
        let first = add(10, Some([1, 10]));
        let unknown = add(11, None);
        for (history, expected) in [
            (&[first, add(12, Some([2, 22])), (Total([2, 22]), true)][..], true),
            (&[first, unknown, add(12, Some([2, 22]))], true),
            (&[first, unknown, add(12, Some([3, 33]))], true),
            // Lost.
            (&[first, add(12, Some([1, 12]))], false),
            (&[first, (Total([0, 0]), true)], false),
            // Doubled, also where the number of calls alone would fit.
            (&[first, add(12, Some([3, 34]))], false),
            (&[first, unknown, add(12, Some([3, 32]))], false),
            (&[first, unknown, (Total([3, 32]), true)], false),
        ] {
            assert_eq!(linearizable(history), expected, "{history:?}");
        }
    }

    #[test]
    fn a_job_is_hidden_while_it_is_taken_and_ends_in_exactly_one_way() {
        use JobStep::{End, Finish, Report};
        let take = |tries, answered_ms| JobStep::Take {
            tries,
            answered_ms,
            hidden_until_ms: answered_ms + 10,
        };
        for (steps, expected) in [
            (&[take(1, 0), take(2, 10), Finish { tries: 2 }][..], true),
            (&[take(1, 0), take(3, 10), Report, Report], true),
            (&[take(1, 0), take(2, 9), Finish { tries: 2 }], false),
            (&[take(1, 0), take(1, 10), Finish { tries: 1 }], false),
            (&[take(1, 0), take(2, 10), Finish { tries: 1 }], false),
            (&[take(1, 0), Finish { tries: 1 }, Report], false),
            (&[take(1, 0)], false),
        ] {
            let life = [&[JobStep::Put], steps, &[End]].concat();
            let history = Vec::from_iter(life.into_iter().map(|step| (Job(step), true)));
            assert_eq!(linearizable(&history), expected, "{steps:?}");
        }
    }

    #[test]
    fn transactions_are_atomic_and_conditional() {
        assert!(linearizable(&[txn(0, 1, Written), txn(0, 2, Found([1, 1]))]));
        assert!(!linearizable(&[txn(0, 1, Written), txn(0, 2, Written)]));
        assert!(!linearizable(&[txn(0, 1, Unknown), get(0, 1), get(1, 0)]));
    }
}
