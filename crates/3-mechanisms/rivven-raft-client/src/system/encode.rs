//! Snapshot encoding of the system state, which precedes the application's state.

use std::io::{self, Read, Write};

use rivven_kv::{
    expiry::Deadline,
    records::{invalid, read_record, read_u64, write_record, write_u64},
};
use rivven_types::NodeId;

use super::{
    Features, Levels, MAX_KEPT_REPLY_BYTES, Refoundings, System,
    digest::DigestChain,
    membership::{MemberRecord, Names},
    session::{AppliedWindow, SessionId},
    session_replies::KeptReply,
};
use crate::Digest;

/// Version of a state that ends with the clients of sessions. Version 0 ends before them.
const VERSION_WITH_CLIENTS: u8 = 1;

/// Version of a state that ends with the clients of sessions and the offset of session ids.
const VERSION_WITH_OFFSET: u8 = 2;

/// Version of a state that also ends with the named nodes.
const VERSION_WITH_NAMES: u8 = 3;

/// Size limit in bytes of one record: a kept reply with its numbers, or all feature levels.
const MAX_RECORD_BYTES: usize = MAX_KEPT_REPLY_BYTES + 128;

/// Session id, time to live in ms, expiry in log time, applied sequence numbers.
type SessionRecord = (SessionId, u64, Option<u64>, AppliedWindow);

impl System {
    /// Encodes the state in this order: version, log time, last digest, finalised features; kept digests,
    /// sessions, replies and members, each list preceded by its length; removed nodes and fenced data
    /// directories; total number of refoundings, then the list of kept ones, preceded by its length. Then come
    /// the number of the sessions of clients, each of them with its client, and the offset of session ids. That is
    /// version 2. Version 3 adds the named nodes.
    ///
    /// # Errors
    /// The output has failed.
    pub fn encode(&self, out: &mut dyn Write) -> io::Result<()> {
        let owners = &self.sessions.owners;
        // Nodes are named only from level 10 on. Until then, release 0.1.5 must be able to read the snapshot.
        let version = match self.members.names == Names::default() {
            true => VERSION_WITH_OFFSET,
            false => VERSION_WITH_NAMES,
        };
        out.write_all(&[version])?;
        write_u64(out, self.log_time_ms)?;
        write_record(out, &self.chain.last())?;
        write_record(out, self.features.finalized())?;
        write_u64(out, self.chain.kept().len() as u64)?;
        for digest in self.chain.kept() {
            write_record(out, &digest)?;
        }
        let (sessions, replies) = self.sessions.lens();
        write_u64(out, sessions as u64)?;
        for (id, deadline, window) in self.sessions.iter() {
            let record: SessionRecord = (SessionId(id), deadline.ttl_ms, deadline.at_ms, window);
            write_record(out, &record)?;
        }
        write_u64(out, replies as u64)?;
        for (id, seq, kept) in self.sessions.replies() {
            write_record(out, &(id, seq, kept))?;
        }
        write_u64(out, self.members.count() as u64)?;
        for (node, record) in self.members.iter() {
            write_record(out, &(node, record))?;
        }
        write_record(out, &self.members.blocked())?;
        write_u64(out, self.refoundings.count())?;
        write_u64(out, self.refoundings.iter().len() as u64)?;
        for refounding in self.refoundings.iter() {
            write_record(out, refounding)?;
        }
        write_u64(out, owners.len() as u64)?;
        for session in owners.iter() {
            write_record(out, &session)?;
        }
        write_u64(out, self.refoundings.offset)?;
        if version >= VERSION_WITH_NAMES {
            write_record(out, &self.members.names)?;
        }
        Ok(())
    }

    /// Decodes the output of [`Self::encode`]. The finalised levels in `features` are replaced by those of
    /// the snapshot.
    ///
    /// # Errors
    /// The input has failed, or is damaged or of a later release.
    pub fn decode(features: Features, input: &mut dyn Read) -> io::Result<Self> {
        let mut version = [0];
        input.read_exact(&mut version)?;
        if version > [VERSION_WITH_NAMES] {
            return Err(invalid(
                "the snapshot of the system state has an unknown version; upgrade this node",
            ));
        }
        let mut system = Self {
            log_time_ms: read_u64(input)?,
            features,
            ..Self::default()
        };
        let last: Option<Digest> = read_record(input, MAX_RECORD_BYTES)?;
        system.chain = DigestChain::starting_at(last);
        let finalized: Levels = read_record(input, MAX_RECORD_BYTES)?;
        system.features.restore(finalized).map_err(invalid)?;
        for _ in 0..read_u64(input)? {
            system.chain.keep(read_record(input, MAX_RECORD_BYTES)?);
        }
        for _ in 0..read_u64(input)? {
            let (id, ttl_ms, at_ms, window): SessionRecord = read_record(input, MAX_RECORD_BYTES)?;
            system.sessions.insert(id.0, Deadline { ttl_ms, at_ms }, window);
        }
        let mut replies = Vec::new();
        for _ in 0..read_u64(input)? {
            let (id, seq, kept): (u64, u64, KeptReply) = read_record(input, MAX_RECORD_BYTES)?;
            if !system.sessions.expects(id, seq) {
                return Err(invalid("a stored response in the snapshot belongs to no session"));
            }
            replies.push((id, seq, kept));
        }
        for _ in 0..read_u64(input)? {
            let (node, record): (NodeId, MemberRecord) = read_record(input, MAX_RECORD_BYTES)?;
            system.members.restore(node, record).map_err(invalid)?;
        }
        system
            .members
            .restore_blocked(read_record(input, MAX_RECORD_BYTES)?);
        system.refoundings = Refoundings::starting_at(read_u64(input)?);
        for _ in 0..read_u64(input)? {
            system.refoundings.keep(read_record(input, MAX_RECORD_BYTES)?);
        }
        if version >= [VERSION_WITH_CLIENTS] {
            for _ in 0..read_u64(input)? {
                let (session, client): (u64, String) = read_record(input, MAX_RECORD_BYTES)?;
                let known = system.sessions.restore_owner(session, &client);
                known.ok_or_else(|| invalid("a client in the snapshot has an unknown session"))?;
            }
        }
        if version >= [VERSION_WITH_OFFSET] {
            system.refoundings.offset = read_u64(input)?;
        }
        if version >= [VERSION_WITH_NAMES] {
            system.members.names = read_record(input, MAX_RECORD_BYTES)?;
        }
        // Replies are counted for the client of their session, which is known only now.
        for (id, seq, kept) in replies {
            if !system.sessions.restore_reply(id, seq, kept) {
                return Err(invalid(
                    "two stored responses in the snapshot belong to the same proposal or log entry",
                ));
            }
        }
        Ok(system)
    }
}
