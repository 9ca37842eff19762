//! Checks a file of histories for linearizability. Each line is one history, as a JSON list of records.

mod history;

use std::{error::Error, time::Duration};

use porcupine_rs::{CheckResult, Model, check_operations_timeout};

use self::history::{Operation, Record, TxnAnswer, Value};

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
        };
        (legal, next)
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
    fn transactions_are_atomic_and_conditional() {
        assert!(linearizable(&[txn(0, 1, Written), txn(0, 2, Found([1, 1]))]));
        assert!(!linearizable(&[txn(0, 1, Written), txn(0, 2, Written)]));
        assert!(!linearizable(&[txn(0, 1, Unknown), get(0, 1), get(1, 0)]));
    }
}
