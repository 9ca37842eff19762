//! `rivven-node backup save`.

pub(super) mod args;
mod estimate;
mod keys;
mod records;
mod whole;

use std::io::{self, IsTerminal as _};

use rivven_types::codes;

use self::args::{Part, SaveArgs};
use crate::cli::{failure::Failure, output::Output, paths::is_standard};

pub(super) fn run(args: &SaveArgs, out: &mut Output) -> Result<(), Failure> {
    let part = args.part()?;
    if is_standard(&args.path) {
        out.leave_to_command();
        if io::stdout().is_terminal() {
            let cause = "a backup is not written to a terminal";
            let remedy = "name a path, or redirect the output, and leave out `-t` of ssh, docker or kubectl";
            return Err(Failure::new(codes::WRONG_USAGE, cause).with_remedy(remedy));
        }
    }
    match part {
        None => whole::run(args, out),
        Some(Part::Keys) => keys::run(&args.path, &args.keys, args.connection.server(), out),
        Some(Part::Records) => records::run(args, out),
    }
}
