//! Configuration reload on SIGHUP. Settings that need a restart are named in the log.

use std::path::PathBuf;

use rivven_admin::{AdminToken, Startup};
use rivven_cluster::{ClusterConfig, configuration::Sections};
use tracing::{error, info, warn};

use super::{config, log};
use crate::{
    cli::{args::RunArgs, failure::Failure},
    signal::Hangup,
};

/// Task that reloads the configuration of `rivven-node run`.
pub(crate) struct Reload {
    hangup: Hangup,
    args: RunArgs,
    /// Configuration that the node runs with.
    running: ClusterConfig,
    /// Sections that the program has started with.
    sections: Sections,
    replace_filter: log::ReplaceFilter,
}

impl Reload {
    /// Creates the task. `hangup` listens from before the start of the node.
    pub(crate) const fn new(
        hangup: Hangup,
        args: RunArgs,
        running: ClusterConfig,
        sections: Sections,
        replace_filter: log::ReplaceFilter,
    ) -> Self {
        Self {
            hangup,
            args,
            running,
            sections,
            replace_filter,
        }
    }

    /// Reloads on each signal, also while the node starts.
    pub(crate) async fn run(mut self, node: Startup, token: PathBuf) {
        loop {
            self.hangup.next().await;
            info!("SIGHUP: reloading the configuration; changed certificates are always reloaded");
            if let Err(failure) = self.configuration() {
                error!(%failure, "the configuration was not reloaded");
            }
            // A node that is still starting reads its token at the end of its start.
            if let Some(admin) = node.admin() {
                match AdminToken::load(&token) {
                    Ok(token) => admin.replace_token(token),
                    Err(error) => error!(
                        %error,
                        file = %token.display(),
                        "the admin token was not reloaded"
                    ),
                }
            }
        }
    }

    fn configuration(&mut self) -> Result<(), Failure> {
        let (next, sections) = config::load_with_sections(&self.args)?;
        (self.replace_filter)(log::filter(next.log.as_deref())?)?;
        self.running.log.clone_from(&next.log);
        let mut waiting = self.running.changed_settings(&next);
        waiting.extend(self.sections.changed(&sections));
        if !waiting.is_empty() {
            let settings = waiting.join(", ");
            warn!(settings, "changed settings need a restart of the node");
        }
        Ok(())
    }
}
