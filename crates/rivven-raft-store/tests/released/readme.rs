//! The program from the README of `rivven-raft-store` 0.1.4.

use std::{collections::BTreeMap, error::Error, io, sync::Arc, time::Duration};

use futures_util::{Stream, TryStreamExt};
use openraft::{
    BasicNode, Config, EntryPayload, Raft, RaftNetworkFactory, RaftSnapshotBuilder, SnapshotPolicy,
    errors::{RPCError, ReplicationClosed, StreamingError, Unreachable},
    network::{RPCOption, v2::RaftNetworkV2},
    raft::{AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, VoteRequest, VoteResponse},
    storage::{EntryResponder, RaftStateMachine},
    type_config::alias::{LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf, VoteOf},
};
use rivven_raft_store::{LogOptions, PlainCodec, RedbLogStore};

// Commands are text here. Implement `CommandCodec` for your own type.
openraft::declare_raft_types!(pub Types: D = String, R = String);

#[tokio::test]
async fn the_program_commits_a_command() -> Result<(), Box<dyn Error>> {
    let dir = tempfile::tempdir()?;
    let log = RedbLogStore::<Types, PlainCodec>::open(dir.path().join("log.redb"), LogOptions::default())?;

    let config = Config {
        snapshot_policy: SnapshotPolicy::Never,
        ..Config::default()
    };
    let raft = Raft::new(1, Arc::new(config.validate()?), NoPeers, log, Text::default()).await?;
    if !raft.is_initialized().await? {
        raft.initialize(BTreeMap::from([(1, BasicNode::default())]))
            .await?;
    }
    raft.wait(Some(Duration::from_secs(30)))
        .current_leader(1, "elected")
        .await?;

    raft.client_write("hello".into()).await?;
    assert_eq!(raft.client_write(" world".into()).await?.data, "hello world");
    raft.shutdown().await?;
    Ok(())
}

/// Joins all commands. It takes no snapshots, so each start applies the whole log.
#[derive(Clone, Default)]
struct Text {
    text: String,
    applied: Option<LogIdOf<Types>>,
    members: StoredMembershipOf<Types>,
}

impl RaftStateMachine<Types> for Text {
    type SnapshotData = ();
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> io::Result<(Option<LogIdOf<Types>>, StoredMembershipOf<Types>)> {
        Ok((self.applied, self.members.clone()))
    }
    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + Send,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            self.applied = Some(entry.log_id);
            match entry.payload {
                EntryPayload::Blank => {}
                EntryPayload::Normal(command) => self.text += &command,
                EntryPayload::Membership(new) => {
                    self.members = StoredMembershipOf::<Types>::new(self.applied, new)
                }
            }
            if let Some(responder) = responder {
                responder.send(self.text.clone());
            }
        }
        Ok(())
    }
    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }
    async fn install_snapshot(&mut self, _: &SnapshotMetaOf<Types>, _: ()) -> io::Result<()> {
        Err(unsupported())
    }
    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<Types, ()>>> {
        Ok(None)
    }
}

impl RaftSnapshotBuilder<Types> for Text {
    type SnapshotData = ();

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<Types, ()>> {
        Err(unsupported())
    }
}

/// Network of a single voter, which calls nobody.
struct NoPeers;

impl RaftNetworkFactory<Types> for NoPeers {
    type Network = Self;

    async fn new_client(&mut self, _: u64, _: &BasicNode) -> Self {
        Self
    }
}

impl RaftNetworkV2<Types> for NoPeers {
    type SnapshotData = ();

    async fn append_entries(
        &mut self,
        _: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Result<AppendEntriesResponse<Types>, RPCError<Types>> {
        Err(Unreachable::new(&unsupported()).into())
    }
    async fn vote(
        &mut self,
        _: VoteRequest<Types>,
        _: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        Err(Unreachable::new(&unsupported()).into())
    }
    async fn full_snapshot(
        &mut self,
        _: VoteOf<Types>,
        _: SnapshotOf<Types, ()>,
        _: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        Err(Unreachable::new(&unsupported()).into())
    }
}

fn unsupported() -> io::Error {
    io::ErrorKind::Unsupported.into()
}
