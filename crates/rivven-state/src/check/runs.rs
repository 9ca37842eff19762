//! Runs of a check. The first run records what an undisturbed replica does. All other runs must give the same results.

use std::{slice, time::Duration};

use super::subject::{Replica, Samples, Subject, View};
use crate::machine::{Answer, ByteSum, Failure};

/// Pause between the first run of the sample commands and the later runs. It exceeds one second, so that a state that
/// reads the system clock gives different results even if it uses only whole seconds.
const CLOCK_STEP: Duration = Duration::from_millis(1_010);

const HASH_ORDER: &str = "the result has the order of a `HashMap` or `HashSet`; sort it, or use a `BTreeMap`";

/// Disturbance that a run applies to its replica after each command.
#[derive(Clone, Copy)]
enum Event {
    Nothing,
    Restart,
    Crash,
    Refill,
}

impl Event {
    const fn replica(self) -> &'static str {
        match self {
            Self::Nothing => "a second replica",
            Self::Restart => "a restarted replica",
            Self::Crash => "a replica that has crashed and replayed its commands",
            Self::Refill => "a refilled replica",
        }
    }

    const fn likely_cause(self, is_in_memory: bool) -> &'static str {
        match (self, is_in_memory) {
            (Self::Nothing, _) => {
                "the state depends on a clock, on randomness, on a global or on the order of a `HashMap`; take the time \
                 from the `Context`, and put random numbers into the command"
            }
            (_, true) => "serde skips a field; encode it, or rebuild it in `after_load`",
            (Self::Restart, false) => {
                "`sync` does not store all data, or `open` does not load it or changes it"
            }
            (Self::Crash, false) => "`apply` does not store the mark and the commands in one transaction",
            (Self::Refill, false) => {
                "`write_image` or `read_image` forgets a table, or `read_image` keeps rows that `open` creates"
            }
        }
    }
}

/// Answer to one command, and the hashes of the replica after that command.
struct Step {
    answer: Option<Answer>,
    view: View,
}

/// Runs all checks. Their order matters: the likely cause that a check reports assumes that the earlier checks have
/// passed.
pub(super) fn all(samples: Samples, previous: Option<Samples>) -> Result<(), String> {
    let subject = &Subject::new(samples)?;
    let expected = run(subject, Event::Nothing)?;
    #[expect(
        clippy::disallowed_methods,
        reason = "the program under test reads the real clock"
    )]
    std::thread::sleep(CLOCK_STEP);
    for event in [Event::Nothing, Event::Restart, Event::Crash, Event::Refill] {
        let found = run(subject, event)?;
        for (command, (expected, found)) in (1..).zip(expected.iter().zip(&found)) {
            let Some(difference) = step_difference(expected, found) else {
                continue;
            };
            let cause = event.likely_cause(subject.opener.is_in_memory());
            let cause = match (is_reordered(expected, found), event) {
                (true, Event::Nothing) => HASH_ORDER.to_owned(),
                (true, Event::Restart | Event::Crash | Event::Refill) => {
                    format!(
                        "fields or rows are read in another order than they were written, or {HASH_ORDER}"
                    )
                }
                (false, _) => cause.to_owned(),
            };
            let replica = event.replica();
            return Err(format!(
                "at command {command}, {replica} {difference}. Likely cause: {cause}"
            ));
        }
    }
    if let Some(last) = expected.last() {
        check_one_batch(subject, &last.view)?;
    }
    check_timers(subject)?;
    previous.map_or(Ok(()), |previous| check_upgrades(subject, previous))
}

fn run(subject: &Subject, event: Event) -> Result<Vec<Step>, String> {
    let mut replica = Replica::new(subject).map_err(|failure| format!("at the start, {failure}"))?;
    let mut steps = Vec::new();
    for command in &subject.commands {
        let index = command.index();
        let answers = replica.apply(slice::from_ref(command));
        let answer = answers
            .map_err(|failure| format!("at command {index}, {failure}"))?
            .pop();
        let failed = |failure: Failure| format!("at command {index}, in {}, {failure}", event.replica());
        replica = disturb(subject, replica, event).map_err(failed)?;
        let view = replica.view().map_err(failed)?;
        steps.push(Step { answer, view });
    }
    Ok(steps)
}

/// Puts the replica through `event`. Returns the resulting replica, which has applied the same commands as before.
fn disturb<'a>(subject: &'a Subject, replica: Replica<'a>, event: Event) -> Result<Replica<'a>, Failure> {
    let index = replica.mark.index;
    match event {
        Event::Nothing => Ok(replica),
        Event::Refill => replica.refilled(),
        Event::Restart => {
            replica.sync()?;
            let replica = replica.reopen(subject)?;
            match replica.mark.index == index {
                true => Ok(replica),
                false => Err(Failure::new(
                    "`mark` is not the one that `apply` got before `sync`",
                )),
            }
        }
        Event::Crash => {
            let mut replica = replica.reopen(subject)?;
            let durable = replica.mark.index;
            let commands = subject.commands.iter();
            for command in commands.filter(|command| (durable + 1..=index).contains(&command.index())) {
                replica.apply(slice::from_ref(command))?;
            }
            Ok(replica)
        }
    }
}

fn check_one_batch(subject: &Subject, expected: &View) -> Result<(), String> {
    let replica = "a replica that got all commands in one call";
    let view = || {
        let mut replica = Replica::new(subject)?;
        replica.apply(&subject.commands)?;
        replica.view()
    };
    let found = view().map_err(|failure: Failure| format!("in {replica}, {failure}"))?;
    view_difference(expected, &found).map_or(Ok(()), |difference| {
        Err(format!(
            "{replica} {difference}. Likely cause: `apply` does something once for each call, or does not see the \
             effects of earlier commands in the same call"
        ))
    })
}

/// Checks that no timer would fire forever. After each sample command, fires the state's next timer on a copy of the
/// replica. The check fails if the data and the next timer are unchanged afterwards, because the same timer would then
/// fire again.
fn check_timers(subject: &Subject) -> Result<(), String> {
    let first_stuck = || {
        let mut replica = Replica::new(subject)?;
        for command in &subject.commands {
            replica.apply(slice::from_ref(command))?;
            if replica.has_stuck_timer()? {
                return Ok(Some(command.index()));
            }
        }
        Ok(None)
    };
    match first_stuck().map_err(|failure: Failure| format!("in the command of a timer, {failure}"))? {
        Some(index) => Err(format!(
            "after command {index}, the command of the timer changes nothing at its time. Likely cause: it does not remove \
             what `next_timer` has found, or compares the time with `<` in place of `<=`"
        )),
        None => Ok(()),
    }
}

fn check_upgrades(subject: &Subject, previous: Samples) -> Result<(), String> {
    let previous = &Subject::new(previous).map_err(|cause| format!("in the release before, {cause}"))?;
    check_messages(subject, previous)?;
    check_timer_versions(subject, previous)?;
    let upgraded_after = |count: usize| {
        let (before, after) = previous.commands.split_at(count);
        let view = || {
            let mut replica = Replica::new(previous)?;
            replica.apply(before)?;
            replica.sync()?;
            let mut replica = replica.reopen(subject)?;
            replica.apply(after)?;
            replica.apply(&[subject.new_version(replica.mark.index + 1)])?;
            replica.view()
        };
        view().map_err(|failure: Failure| format!("in an upgrade after {count} commands, {failure}"))
    };
    let expected = upgraded_after(0)?;
    for count in 1..=previous.commands.len() {
        if let Some(difference) = view_difference(&expected, &upgraded_after(count)?) {
            return Err(format!(
                "a replica that is upgraded after command {count} {difference} than one that is upgraded before it. \
                 Likely cause: the upgrade derives data that later commands change, or an old command has another effect. \
                 Each node is upgraded at another command, so derive such data in `migrations`"
            ));
        }
    }
    Ok(())
}

/// Checks that handles of one release can talk to nodes of the other.
fn check_messages(subject: &Subject, previous: &Subject) -> Result<(), String> {
    let new = &subject.program.shapes;
    let old = &previous.program.shapes;
    let types = [
        ("Answer", &new.answer, &old.answer),
        ("Query", &new.query, &old.query),
        ("Reply", &new.reply, &old.reply),
    ];
    match types.into_iter().find(|(_, new, old)| new.contradicts(old)) {
        Some((name, ..)) => Err(format!(
            "`{name}` has another encoding than in the release before, so the nodes of each release refuse the handles of \
             the other. Keep the old variant, and add a new one at the end of an enum"
        )),
        None => Ok(()),
    }
}

/// Checks that an upgraded leader can fire the timers of the release before, while other members still run that release.
fn check_timer_versions(subject: &Subject, previous: &Subject) -> Result<(), String> {
    let old_version = previous.program.version;
    let first_stopped = || {
        let mut old = Replica::new(previous)?;
        let new = Replica::new(previous)?;
        new.sync()?;
        let mut new = new.reopen(subject)?;
        for command in &previous.commands {
            old.apply(slice::from_ref(command))?;
            new.apply(slice::from_ref(command))?;
            if old.timer_version()?.is_some() && new.timer_version()? > Some(old_version) {
                return Ok(Some(command.index()));
            }
        }
        Ok(None)
    };
    match first_stopped().map_err(|failure: Failure| format!("in an upgrade after 0 commands, {failure}"))? {
        Some(index) => Err(format!(
            "after command {index} of the release before, the command of the timer needs a version above {old_version}, so no \
             timer fires while an upgraded node leads older ones. Let `version_of` return the version that has introduced it"
        )),
        None => Ok(()),
    }
}

fn step_difference(expected: &Step, found: &Step) -> Option<String> {
    let hash = |step: &Step| step.answer.as_ref().map(|answer| answer.hash);
    match hash(expected) == hash(found) {
        true => view_difference(&expected.view, &found.view),
        false => Some("gives another answer".to_owned()),
    }
}

fn view_difference(expected: &View, found: &View) -> Option<String> {
    let mut replies = expected.replies.iter().zip(&found.replies);
    match replies.position(|(expected, found)| expected.hash != found.hash) {
        Some(at) => Some(format!("gives another reply to query {}", at + 1)),
        None if expected.timer != found.timer => Some("has another timer".to_owned()),
        None => (expected.data != found.data).then(|| "has other data".to_owned()),
    }
}

/// Whether an answer or a reply has the same bytes in a different order. This only chooses the likely cause of a
/// difference.
fn is_reordered(expected: &Step, found: &Step) -> bool {
    let sum = |answer: &Answer| answer.bytes.as_deref().map(ByteSum::of);
    let mut answers = expected.answer.iter().zip(&found.answer);
    let mut replies = expected.view.replies.iter().zip(&found.view.replies);
    answers.any(|(one, other)| one.hash != other.hash && sum(one) == sum(other))
        || replies.any(|(one, other)| {
            one.hash != other.hash && ByteSum::of(&one.bytes) == ByteSum::of(&other.bytes)
        })
}
