//! The program `rivven-node`: a node with nothing added.

#[cfg(all(target_os = "linux", target_env = "musl"))]
#[global_allocator]
static ALLOCATOR: rivven_node::MuslAllocator = rivven_node::MuslAllocator;

fn main() -> std::process::ExitCode {
    rivven_node::main(|_| Ok(()))
}
