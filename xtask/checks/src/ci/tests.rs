//! Selection, failure and resumption of steps.

use std::collections::BTreeSet;

use super::*;

#[test]
fn every_command_of_the_readme_is_a_step() {
    let readme = include_str!("../../../../README.md");
    let blocks = readme
        .split("```sh\n")
        .skip(1)
        .filter_map(|rest| rest.split_once("```"));
    let commands: Vec<_> = blocks.flat_map(|(block, _)| block.lines()).collect();
    assert!(!commands.is_empty());
    for command in commands {
        let known = steps::all(false)
            .iter()
            .any(|step| format!("cargo {}", step.command) == command);
        assert!(
            known,
            "`{command}` is shown to users and not run by `cargo xtask ci`"
        );
    }
}

#[test]
fn a_name_selects_one_step_or_one_part() {
    let selected = |name: &str| {
        let args = Args {
            names: vec![name.to_owned()],
            ..Args::default()
        };
        select(&args).map(|steps| BTreeSet::from_iter(steps.into_iter().map(|step| step.command)))
    };
    for step in steps::all(true) {
        assert!(selected(step.part).unwrap().contains(&step.command));
        assert_eq!(selected(&step.name).unwrap(), [step.command].into());
    }
    assert!(selected("no-such-step").is_err());
}

#[test]
fn a_failure_fails_the_run_and_only_passes_on_the_same_commit_are_skipped() {
    let root = tempfile::tempdir().unwrap();
    let dir = tempfile::tempdir().unwrap();
    let commit = |message| {
        let script = "git init -q && git -c user.name=a -c user.email=a@example.org -c commit.gpgsign=false \
                      commit -q --allow-empty -m $0";
        let status = Command::new("sh")
            .args(["-c", script, message])
            .current_dir(&root)
            .status();
        assert!(status.unwrap().success());
    };
    // Whether a run of two steps passes, and how many of them end.
    let run = |commands: [&str; 2], (resume, keep_going)| {
        let steps = ["a", "b"].into_iter().zip(commands).map(|(name, command)| Step {
            part: "part",
            name: name.to_owned(),
            command: command.to_owned(),
            // The output of the foreground would not be captured.
            queue: Queue::Background,
            mode: Mode::Plain,
            after: None,
        });
        let args = Args {
            resume,
            keep_going,
            ..Args::default()
        };
        let run = Run::new(root.path(), dir.path().to_owned(), &args).ok()?;
        Some((run.all(&Vec::from_iter(steps)).is_ok(), run.ended().len()))
    };
    let good = "--version";
    let bad = "--no-such-flag";
    let plain = (false, false);
    let resume = (true, false);
    let keep_going = (false, true);
    commit("first");
    assert_eq!(run([bad, good], plain), Some((false, 1)));
    assert_eq!(run([bad, good], keep_going), Some((false, 2)));
    assert_eq!(run([good, bad], resume), Some((true, 2)));
    // A failure cancels an earlier pass.
    assert_eq!(run([good, bad], plain), Some((false, 2)));
    assert_eq!(run([bad, bad], resume), Some((false, 2)));
    commit("second");
    assert_eq!(run([bad, good], resume), Some((false, 1)));
    fs::write(root.path().join("changed"), "").unwrap();
    assert_eq!(run([good, good], resume), None);
}

#[test]
fn the_queues_never_wait_for_one_another_at_once() {
    for steps in [steps::all(false), steps::all(true)] {
        let mut waiting: Vec<&Step> = parts(&steps).map(|(first, _)| first).collect();
        let is_known = |part| steps.iter().any(|step| step.part == part);
        assert!(steps.iter().all(|step| step.after.is_none_or(is_known)));
        while !waiting.is_empty() {
            let heads = Queue::ALL.map(|queue| waiting.iter().position(|step| step.queue == queue));
            let is_ready = |head: &usize| waiting.iter().all(|step| Some(step.part) != waiting[*head].after);
            let ready = heads.into_iter().flatten().find(is_ready);
            let ready = ready.unwrap_or_else(|| panic!("no part can begin: {waiting:#?}"));
            waiting.remove(ready);
        }
    }
}

#[test]
fn processor_time_includes_the_children_and_the_kernel() {
    assert_eq!(
        times::processor_seconds("0m0.01s 0m0.00s\n12m3.250000s 0m41,9s\n"),
        764
    );
}

#[test]
fn growth_is_reported_beyond_the_variation_of_a_busy_machine() {
    for (usual, seconds, has_grown) in [(1, 21, false), (1, 22, true), (300, 400, false), (300, 401, true)] {
        let mut times = Times::default();
        times.insert("a", usual, None);
        assert_eq!(times.remark("a", seconds).contains("GROWN"), has_grown);
    }
}
