//! Code that the commands for backups of records share: connecting, showing progress, and printing the table of topics.

use std::{
    collections::BTreeMap,
    io::{self, IsTerminal as _, Write as _},
    sync::mpsc::{self, RecvTimeoutError},
    thread,
    time::Duration,
};

use rivven_admin::internal::ops;
use rivven_backup::{ArchiveError, Backups, Progress, SavedTopic, TopicInfo};
use rivven_cluster::{
    Client,
    identity::{NodeIdentity, date_text},
};
use rivven_types::internal::size;
use serde::{Deserialize, Serialize};

use crate::{
    cli::{
        args::ChangeArgs,
        failure::Failure,
        kv::connection::{ConnectArgs, connect_with},
        output::{Output, printable, remark, table},
        runtime::block_on,
    },
    client::AdminClient,
};

/// Time between two progress updates on a terminal.
const TERMINAL_INTERVAL: Duration = Duration::from_millis(500);
/// Time between two progress lines when standard error is not a terminal.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Connections to the cluster: an admin client for the topics, and a client for their records.
pub(crate) struct Session {
    pub(crate) admin: AdminClient,
    pub(crate) client: Client,
    pub(crate) backups: Backups,
    /// Certificate of the connections, which signs backups.
    pub(crate) signer: Option<NodeIdentity>,
}

impl Session {
    /// Connects, runs `work`, and disconnects.
    pub(crate) fn run<T>(
        connection: &ConnectArgs,
        work: impl AsyncFnOnce(&mut Self) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        block_on(Box::pin(async {
            let config = connection.server().config_or_host(connection.timeout).await?;
            let signer = config.identity().ok();
            let client = connect_with(config, connection).await?;
            let mut session = Self {
                signer,
                admin: ChangeArgs::of(connection.server()).client().await?,
                backups: Backups::from(&client).with_timeout(connection.timeout),
                client,
            };
            let result = Box::pin(work(&mut session)).await;
            session.admin.close().await;
            session.client.shutdown().await;
            result
        }))
    }

    /// All topics of the cluster, by name.
    pub(crate) async fn topics(&mut self) -> Result<BTreeMap<String, TopicInfo>, Failure> {
        #[derive(Deserialize)]
        struct Listing {
            topics: Vec<TopicInfo>,
        }
        let listing = self.admin.send_as::<Listing>(ops::Topics::default()).await?;
        Ok(listing
            .topics
            .into_iter()
            .map(|topic| (topic.name.clone(), topic))
            .collect())
    }
}

/// Runs `work`, and shows its progress on standard error. Each progress line begins with `verb`, such as "saved".
pub(crate) fn with_progress<T>(verb: &str, work: impl FnOnce(&Progress) -> T) -> (T, Progress) {
    let progress = Progress::default();
    let shown = progress.clone();
    let (running, ended) = mpsc::channel::<()>();
    let show = move || {
        let is_terminal = io::stderr().is_terminal();
        let interval = if is_terminal {
            TERMINAL_INTERVAL
        } else {
            LOG_INTERVAL
        };
        let line_end = if is_terminal { '\r' } else { '\n' };
        let mut width = 0;
        // The progress display is not essential, so write errors are ignored.
        while ended.recv_timeout(interval) == Err(RecvTimeoutError::Timeout) {
            let done = shown.records();
            let all = shown.expected_records();
            let percent = done.saturating_mul(100) / all.max(1);
            let text = format!(
                "{verb}: {percent} % ({done} of {all} records, {})",
                size(shown.bytes())
            );
            width = width.max(text.len());
            let _ = write!(io::stderr(), "{text:width$}{line_end}");
        }
        if is_terminal {
            let _ = write!(io::stderr(), "{:width$}\r", "");
        }
    };
    let result = thread::scope(|scope| {
        let _running = running;
        let _ = thread::Builder::new()
            .name("rivven-progress".into())
            .spawn_scoped(scope, show);
        work(&progress)
    });
    (result, progress)
}

/// Prints all `errors` but the last, and returns the last error with `advice`. Succeeds if there are no errors.
pub(crate) fn fail_with_any(mut errors: Vec<ArchiveError>, advice: &str) -> Result<(), Failure> {
    let Some(last) = errors.pop() else {
        return Ok(());
    };
    errors.iter().for_each(|error| remark(&error.to_string()));
    Err(Failure::from(last).and_remedy(advice))
}

/// Row for one topic in the output of a backup command.
#[derive(Clone, PartialEq, Eq, Serialize)]
pub(crate) struct TopicRow {
    pub(crate) name: String,
    pub(crate) partitions: usize,
    pub(crate) records: u64,
    pub(crate) groups: usize,
    pub(crate) taken_ms: u64,
}

impl From<&SavedTopic> for TopicRow {
    fn from(topic: &SavedTopic) -> Self {
        Self {
            name: topic.info.name.clone(),
            partitions: topic.partitions.len(),
            records: topic.records(),
            groups: topic.groups.len(),
            taken_ms: topic.taken_ms,
        }
    }
}

pub(crate) fn show_topics(topics: &[TopicRow], out: &mut Output) {
    let mut rows = table(["TOPIC", "PARTITIONS", "RECORDS", "GROUPS", "SAVED AT"]);
    for topic in topics {
        rows.add_row([
            printable(&topic.name),
            topic.partitions.to_string(),
            topic.records.to_string(),
            topic.groups.to_string(),
            date_text(topic.taken_ms / 1_000),
        ]);
    }
    out.table(rows);
}
