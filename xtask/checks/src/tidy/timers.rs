//! Check that no timer of the product catches up on missed ticks.
//!
//! By default, an `interval` of tokio fires once for every period that has passed. A process that was paused for days
//! would do millions of rounds at once.

use super::finding::Finding;
use crate::files::Files;

pub(super) fn check(files: &Files) -> Vec<Finding> {
    let product = files.rust.iter().filter(|(path, _)| path.starts_with("crates"));
    let wrong = product.filter(|(_, text)| has_bursting_timer(text));
    let finding = |path| {
        Finding::fatal(format!(
            "{path}: an `interval` catches up on missed ticks; set `MissedTickBehavior::Delay` or `Skip`"
        ))
    };
    wrong.map(|(path, _)| finding(path.display())).collect()
}

fn has_bursting_timer(text: &str) -> bool {
    let count =
        |patterns: &[&str]| -> usize { patterns.iter().map(|pattern| text.matches(pattern).count()).sum() };
    let calls = count(&[
        " interval(",
        "(interval(",
        "time::interval(",
        " interval_at(",
        "time::interval_at(",
    ]);
    let definitions = count(&["fn interval(", "fn interval_at("]);
    calls - definitions > count(&["MissedTickBehavior::Delay", "MissedTickBehavior::Skip"])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_interval_needs_its_own_choice() {
        let right =
            "let mut tick = interval(TICK); tick.set_missed_tick_behavior(MissedTickBehavior::Delay);";
        assert!(!has_bursting_timer(right));
        assert!(!has_bursting_timer(
            "fn interval(&self) { self.interval(); probe_interval(1) }"
        ));
        assert!(has_bursting_timer(&format!(
            "{right} tokio::time::interval(TICK)"
        )));
    }
}
