//! Control of glibc's allocator.

use std::{env, ffi::c_int, io, os::unix::process::CommandExt as _, process::Command};

use rustix::process::{Resource, getrlimit};

/// Variable that limits the number of arenas. glibc reads it only at the start of a program.
const ARENA_MAX: &str = "MALLOC_ARENA_MAX";

/// Returns the free pages of all arenas to the system.
#[expect(unsafe_code, reason = "the standard library has no such call")]
pub(super) fn trim() {
    // SAFETY: This is the signature in `malloc.h`. The function takes no pointer, and locks each arena itself.
    unsafe extern "C" {
        safe fn malloc_trim(pad: usize) -> c_int;
    }
    malloc_trim(0);
}

/// Executes this program again with two arenas if its address space is limited, and the operator has set no number.
///
/// Each thread would otherwise reserve an arena of 64 MiB, and the node would abort long before its state is full.
pub(super) fn limit_arenas() -> io::Result<()> {
    if getrlimit(Resource::As).current.is_none() || env::var_os(ARENA_MAX).is_some() {
        return Ok(());
    }
    let mut args = env::args_os();
    let name = args.next().unwrap_or_default();
    let mut program = Command::new(env::current_exe()?);
    Err(program.arg0(name).args(args).env(ARENA_MAX, "2").exec())
}
