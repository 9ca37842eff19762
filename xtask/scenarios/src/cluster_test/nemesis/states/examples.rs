//! Examples of `rivven-state`, compiled as modules.

#[expect(dead_code, reason = "its `main`")]
#[path = "../../../../../../crates/rivven-state/examples/bank.rs"]
pub(super) mod bank;

#[expect(dead_code, reason = "its `main`")]
#[path = "../../../../../../crates/rivven-state/examples/ledger.rs"]
pub(super) mod ledger;

#[expect(dead_code, reason = "its `main`")]
#[path = "../../../../../../crates/rivven-state/examples/jobs.rs"]
pub(super) mod queue;
