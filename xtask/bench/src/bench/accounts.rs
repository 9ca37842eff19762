//! Bank and ledger of the examples of `rivven-state`, for the benchmarks' clients. The nodes run the same files.

#[expect(dead_code, reason = "its `main`")]
#[path = "../../../../crates/rivven-state/examples/bank.rs"]
mod bank;

#[expect(dead_code, reason = "its `main`")]
#[path = "../../../../crates/rivven-state/examples/ledger.rs"]
mod ledger;

pub(super) use self::{
    bank::Bank,
    ledger::{Ledger, Transfer},
};

pub(super) fn transfer(from: &str, to: &str, cents: u64) -> Transfer {
    Transfer {
        from: from.into(),
        to: to.into(),
        cents,
        memo: String::new(),
    }
}
