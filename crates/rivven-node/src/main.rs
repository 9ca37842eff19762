//! The `rivven-node` binary.

#[cfg(all(target_os = "linux", any(target_env = "musl", test)))]
mod allocator;

#[cfg(all(target_os = "linux", any(target_env = "musl", test)))]
#[global_allocator]
static ALLOCATOR: allocator::ThreadCached = allocator::ThreadCached;

fn main() -> std::process::ExitCode {
    rivven_node::cli::main()
}
