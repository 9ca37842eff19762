//! Clients of a state: their name in `apply`, their keys, and their quotas.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    time::{Duration, SystemTime},
};

use cluster_rig::Rig;
use futures_util::{
    StreamExt as _,
    future::{join_all, select_all},
    stream::FuturesUnordered,
};
use rivven_cluster::{Client, Cluster, Outcome};
use rivven_state::{Context, JsonHandle, Replicated, StateCheck, prelude::*};
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use crate::{LIMIT, code};

#[derive(Default, Serialize, Deserialize)]
struct Notes(Vec<String>);

impl State for Notes {
    /// Adds a note, or removes all.
    type Command = Option<String>;
    /// The caller.
    type Answer = Option<String>;
    type Query = ();
    type Reply = usize;

    const USES_CONTEXT: bool = true;
    const SERVES_JSON: bool = true;

    fn apply_with(&mut self, context: &Context, note: Option<String>) -> Option<String> {
        match note {
            Some(note) => self.0.push(note),
            None => self.0.clear(),
        }
        context.caller().map(str::to_owned)
    }

    fn query(&self, (): ()) -> usize {
        self.0.len()
    }

    fn frees_space(note: &Option<String>) -> bool {
        note.is_none()
    }
}

/// Node with the state `notes`, and a client of it.
struct Notebook {
    node: Cluster,
    client: Client,
    of_node: Replicated<Notes>,
    of_client: Replicated<Notes>,
    _rig: Rig,
}

impl Notebook {
    async fn start() -> Self {
        let rig = Rig::new(1);
        let program = |config| Cluster::builder(config).state("notes", Notes::default()).start();
        let node = rig.start_all_with(program).await.remove(0);
        let client = rig.client().await;
        Self {
            of_node: node.state("notes").unwrap().with_timeout(LIMIT),
            of_client: client.state("notes").unwrap().with_timeout(LIMIT),
            node,
            client,
            _rig: rig,
        }
    }

    async fn set(&self, setting: &str, value: &str) {
        let settings = BTreeMap::from([(setting.to_owned(), Some(value.to_owned()))]);
        self.node.partitions().configure(settings).await.unwrap();
    }
}

fn note(len: usize) -> Option<String> {
    Some("x".repeat(len)).filter(|note| !note.is_empty())
}

#[tokio::test(flavor = "multi_thread")]
async fn apply_gets_the_name_of_the_client_and_a_key_belongs_to_one_caller() {
    let notebook = Notebook::start().await;
    let first = notebook.of_client.propose_once("k", note(1)).await.unwrap();
    let name = first.answer.clone().unwrap();
    assert!(name.starts_with("client/"), "{name}");
    assert_eq!(
        notebook.of_client.propose(note(1)).await.unwrap().answer,
        first.answer
    );
    assert_eq!(
        notebook.of_node.propose_once("k", note(1)).await.unwrap().answer,
        None
    );
    let json = JsonHandle::new(&notebook.client, "notes").unwrap();
    let repeat = json.propose(Some("k"), r#""x""#.into()).await.unwrap();
    assert_eq!(
        (repeat.index, repeat.answer),
        (first.index, format!("\"{name}\""))
    );
    assert_eq!(json.query(Linearizable, "null".into()).await.unwrap().answer, "3");
    notebook.node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn beyond_its_size_a_state_takes_from_clients_only_what_frees_space() {
    let notebook = Notebook::start().await;
    notebook.set("state-size", "100kB").await;
    let first = notebook.of_client.propose_once("first", note(1)).await;
    let until_result = async |is_ok: bool| loop {
        let result = notebook.of_client.propose(note(10_000)).await;
        if result.is_ok() == is_ok {
            break result;
        }
        sleep(Duration::from_millis(20)).await;
    };
    assert_eq!(
        code(timeout(LIMIT, until_result(false)).await.unwrap()),
        "state-size-quota"
    );
    assert!(notebook.of_client.query(Linearizable, ()).await.unwrap() >= 10);
    notebook.of_node.propose(note(1)).await.unwrap();
    let (repeat, new) = tokio::join!(
        notebook.of_client.propose_once("first", note(1)),
        notebook.of_client.propose_once("new", note(1))
    );
    assert_eq!(
        (repeat.unwrap(), &*code(new)),
        (first.unwrap(), "state-size-quota")
    );
    // Both are in one batch, behind the first.
    let (_, added, removed) = tokio::join!(
        notebook.of_client.propose(note(1)),
        notebook.of_client.propose(note(1)),
        notebook.of_client.propose(note(0))
    );
    assert_eq!(code(added), "state-size-quota");
    removed.unwrap();
    timeout(LIMIT, until_result(true)).await.unwrap().unwrap();
    notebook.node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn watches_count_against_the_quota_of_their_client() {
    let notebook = Notebook::start().await;
    notebook.set("client-watches", "2").await;
    let mut watches = [(); 3].map(|()| notebook.of_client.watch(()));
    let waits = watches
        .iter_mut()
        .map(|watch| Box::pin(watch.until(|count| *count > 0)));
    let (refused, _, waiting) = select_all(waits).await;
    assert_eq!(code(refused), "watch-quota");
    notebook.of_node.propose(note(1)).await.unwrap();
    for wait in waiting {
        assert_eq!(wait.await.unwrap().answer, 1);
    }
    notebook.node.shutdown().await;
}

/// Timers that are all due, and whose command handles one.
#[derive(Serialize, Deserialize)]
struct Due {
    count: u32,
    /// Size of that command. With 0, it changes nothing.
    command_bytes: usize,
}

impl State for Due {
    type Command = String;
    type Answer = ();
    type Query = ();
    type Reply = u32;

    fn apply(&mut self, command: String) {
        self.count = self.count.saturating_sub((!command.is_empty()).into());
    }

    fn query(&self, (): ()) -> u32 {
        self.count
    }

    fn next_timer(&self) -> Option<(SystemTime, String)> {
        (self.count > 0).then(|| (SystemTime::UNIX_EPOCH, "x".repeat(self.command_bytes)))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn equal_timers_fire_without_pauses_and_one_that_cannot_fire_is_reported() {
    let due = |command_bytes| Due {
        count: 200,
        command_bytes,
    };
    let stuck = StateCheck::in_memory(due(0)).commands([String::new()]).run();
    assert!(
        stuck
            .unwrap_err()
            .to_string()
            .contains("the command of the timer changes nothing")
    );

    let rig = Rig::new(1);
    let config = rig.config(1);
    let builder = Cluster::builder(config).state("equal", due(1));
    let node = builder.state("large", due(2 << 20)).start().await.unwrap();
    let mut left = node.state::<Due>("equal").unwrap().with_timeout(LIMIT).watch(());
    timeout(LIMIT, left.until(|count| *count == 0))
        .await
        .unwrap()
        .unwrap();
    let is_reported = || {
        let mut problems = node.status().problems.into_iter();
        problems.any(|problem| {
            problem
                .message
                .starts_with("state large: its timer fails: the command has")
        })
    };
    let report = async {
        while !is_reported() {
            sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(LIMIT, report).await.unwrap();
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_handle_refuses_commands_beyond_its_memory_and_takes_them_again_later() {
    let notebook = Notebook::start().await;
    notebook.of_node.propose(note(1)).await.unwrap();
    let mut proposals: FuturesUnordered<_> = (0..200)
        .map(|_| notebook.of_node.propose(note(1_000_000)))
        .collect();
    let refusal = loop {
        if let Err(error) = proposals.next().await.unwrap() {
            break error;
        }
    };
    assert_eq!(
        (refusal.code(), refusal.outcome()),
        ("overloaded", Outcome::NotDone)
    );
    assert!(refusal.to_string().contains("64 MiB"), "{refusal}");

    // The handle discards the commands whose callers have left.
    drop(proposals);
    let is_taken = async {
        while notebook.of_node.propose(note(0)).await.is_err() {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(LIMIT, is_taken).await.unwrap();
    notebook.node.shutdown().await;
}

/// Replies with twice the number, and panics at 0. The variant is the kind of a query.
#[derive(Serialize, Deserialize)]
struct Doubles(u8);

impl State for Doubles {
    type Command = ();
    type Answer = ();
    type Query = Option<u32>;
    type Reply = u32;

    fn apply(&mut self, (): ()) {}

    fn query(&self, number: Option<u32>) -> u32 {
        assert_ne!(number, Some(0), "bad query");
        2 * number.unwrap_or(0)
    }
}

#[tokio::test]
async fn queries_that_begin_together_share_a_call_and_one_that_fails_does_so_alone() {
    let rig = Rig::new(1);
    let program = |config| Cluster::builder(config).state("doubles", Doubles(0)).start();
    let node = rig.start_all_with(program).await.remove(0);
    let client = rig.client().await;
    let doubles = client.state::<Doubles>("doubles").unwrap().with_timeout(LIMIT);
    let index = doubles.propose(()).await.unwrap().index;
    let calls = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&calls);
    node.router().check_callers(move |_, method| {
        counted.fetch_add(usize::from(method.starts_with("state.")), SeqCst);
        None
    });
    // Queries share calls only once their kind has proved quick.
    let until_shared = async {
        loop {
            calls.store(0, SeqCst);
            let ask = |number| doubles.query_with_index(Linearizable, Some(number));
            for (number, replied) in (1..).zip(join_all((1..=20).map(ask)).await) {
                let receipt = replied.unwrap();
                assert_eq!((receipt.index, receipt.answer), (index, 2 * number));
            }
            if calls.load(SeqCst) <= 5 {
                break;
            }
        }
    };
    timeout(LIMIT, until_shared).await.unwrap();

    let mixed = [Some(1), Some(2), Some(0), None, Some(3)].map(|query| doubles.query(Local, query));
    let replies = join_all(mixed).await.into_iter();
    let replies = replies.map(|replied| replied.map_err(|error| error.code().to_owned()));
    let failed = Err("query-failed".to_owned());
    assert_eq!(Vec::from_iter(replies), [Ok(2), Ok(4), failed, Ok(0), Ok(6)]);
    node.shutdown().await;
}
