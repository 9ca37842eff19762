//! `rivven-node idle`: keeps a container running without a node.

use crate::{
    cli::{failure::Failure, output::Output, runtime::block_on},
    signal::Stop,
};

pub(crate) fn run(out: &mut Output) -> Result<(), Failure> {
    block_on(async {
        let mut stop = Stop::listen()?;
        out.line("no node runs here; waiting for SIGTERM");
        stop.requested().await;
        Ok(())
    })
}
