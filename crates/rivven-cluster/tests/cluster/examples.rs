//! The examples, run as tests. `cargo xtask ci` runs `counter`, which starts processes of its own.

#[path = "../../examples/calls.rs"]
mod calls;
#[path = "../../examples/lock.rs"]
mod lock;
#[path = "../../examples/singleton.rs"]
mod singleton;

#[test]
fn calls_reach_the_other_node() {
    calls::main().unwrap();
}

#[test]
fn a_lock_lets_one_program_write_at_a_time() {
    lock::main().unwrap();
}

#[test]
fn a_singleton_moves_when_its_node_dies() {
    singleton::main().unwrap();
}
