//! Client of ZooKeeper: one session, whose requests are answered in order.
//!
//! Keys are named without the slash that begins their path.

use anyhow::{Context as _, Result, bail, ensure};
use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use rivven_transport::{ByteStream, TaskGroup};
use tokio::sync::watch;

use crate::bench::tcp;

/// Session timeout in milliseconds. It outlasts a benchmark, so the client needs no heartbeats.
pub(super) const SESSION_MS: i32 = 3_600_000;

/// Request types.
const CREATE: i32 = 1;
const DELETE: i32 = 2;
const GET_DATA: i32 = 4;
const SET_DATA: i32 = 5;
const GET_CHILDREN: i32 = 8;
const CHECK: i32 = 13;
const MULTI: i32 = 14;
const ADD_WATCH: i32 = 106;

/// Error codes.
const NO_NODE: i32 = -101;
const NODE_EXISTS: i32 = -110;

/// Flags of a new key.
const PERSISTENT: i32 = 0;
const EPHEMERAL_SEQUENTIAL: i32 = 3;

const ANY_VERSION: i32 = -1;

/// Request number of a frame that reports a watched change.
const EVENT: [u8; 4] = (-1_i32).to_be_bytes();

/// Session. Clones share it.
#[derive(Clone)]
pub(in crate::bench) struct Client {
    connection: tcp::Client,
    events: watch::Receiver<usize>,
}

impl Client {
    /// Starts a session.
    pub(in crate::bench) async fn with(stream: Box<dyn ByteStream>, tasks: &TaskGroup) -> Result<Self> {
        let (counted, events) = watch::channel(0_usize);
        let connection = tcp::Client::with_decoder(stream, tasks, move |read, _| {
            while let Some(frame) = tcp::take_frame(read) {
                if !frame.starts_with(&EVENT) {
                    return Ok(Some(frame.freeze()));
                }
                counted.send_modify(|count| *count += 1);
            }
            Ok(None)
        });
        // Version, last transaction seen, timeout, session (none), password, not read-only.
        let connect = Request::default().number(0).long(0).number(SESSION_MS).long(0);
        let connect = connect.buffer(&[0; 16]).flag(false);
        connection.exchange(&connect.0).await?;
        Ok(Self { connection, events })
    }

    /// Number of watched changes that the session has been told of.
    pub(in crate::bench) fn events(&self) -> watch::Receiver<usize> {
        self.events.clone()
    }

    /// Creates a key, or writes it if it exists.
    pub(in crate::bench) async fn create(&self, key: &str, value: &[u8]) -> Result<()> {
        match self.call(Request::create(key, value, PERSISTENT)).await? {
            Some(_) => Ok(()),
            None => self.put(key, value).await,
        }
    }

    /// Writes a key that exists.
    pub(in crate::bench) async fn put(&self, key: &str, value: &[u8]) -> Result<()> {
        self.call_existing(Request::of(SET_DATA).write(key, value))
            .await
            .map(drop)
    }

    /// Reads a value from the member of this session, and returns its size.
    pub(in crate::bench) async fn get(&self, key: &str) -> Result<usize> {
        let mut answer = self
            .call_existing(Request::of(GET_DATA).key(key).flag(false))
            .await?;
        Ok(take_buffer(&mut answer)?.len())
    }

    /// Writes `keys` in one transaction, on the condition that `guard` exists.
    pub(in crate::bench) async fn put_all(&self, guard: &str, keys: &[String], value: &[u8]) -> Result<()> {
        let mut request = Request::of(MULTI)
            .step(Some(CHECK))
            .key(guard)
            .number(ANY_VERSION);
        for key in keys {
            request = request.step(Some(SET_DATA)).write(key, value);
        }
        let mut answer = self.call_existing(request.step(None)).await?;
        // After a refusal, the result of every step has another type than the step.
        ensure!(answer.try_get_i32()? == CHECK, "ZooKeeper refused a transaction");
        Ok(())
    }

    /// Has every later change of `key` counted in [`Self::events`].
    pub(in crate::bench) async fn watch(&self, key: &str) -> Result<()> {
        self.call_existing(Request::of(ADD_WATCH).key(key).number(0))
            .await
            .map(drop)
    }

    /// Acquires a lock by the recipe of ZooKeeper's manual. Returns the key whose deletion releases it.
    ///
    /// Each contender creates a numbered key below `name`, and waits until no key has a lower number.
    pub(in crate::bench) async fn lock(&self, name: &str) -> Result<String> {
        let own = self.queue_for(name).await?;
        let mut events = self.events();
        while let Some(previous) = self.previous_contender(name, &own).await? {
            events.mark_unchanged();
            let watched = Request::of(GET_DATA)
                .key(&format!("{name}/{previous}"))
                .flag(true);
            if self.call(watched).await?.is_some() {
                events.changed().await?;
            }
        }
        Ok(format!("{name}/{own}"))
    }

    pub(in crate::bench) async fn delete(&self, key: &str) -> Result<()> {
        self.call_existing(Request::of(DELETE).key(key).number(ANY_VERSION))
            .await
            .map(drop)
    }

    /// Sends a write that changes nothing, and ignores its answer. ZooKeeper can miss the commit of a write, and then
    /// answers it only after the next one.
    pub(in crate::bench) fn prompt(&self) {
        drop(
            self.connection
                .exchange(&Request::of(SET_DATA).write("absent", &[]).0),
        );
    }

    /// Creates the key of a contender, and returns the last part of its path.
    async fn queue_for(&self, lock: &str) -> Result<String> {
        let contender = || Request::create(&format!("{lock}/n"), &[], EPHEMERAL_SEQUENTIAL);
        let created = self.call(contender()).await?;
        let mut answer = match created {
            Some(answer) => answer,
            None => {
                self.create(lock, &[]).await?;
                self.call_existing(contender()).await?
            }
        };
        let path = take_buffer(&mut answer)?;
        let (_, own) = str::from_utf8(&path)?
            .rsplit_once('/')
            .context("a path has no slash")?;
        Ok(own.to_owned())
    }

    async fn previous_contender(&self, lock: &str, own: &str) -> Result<Option<String>> {
        let mut answer = self
            .call_existing(Request::of(GET_CHILDREN).key(lock).flag(false))
            .await?;
        let mut previous: Option<Bytes> = None;
        for _ in 0..answer.try_get_i32()? {
            let contender = take_buffer(&mut answer)?;
            if contender[..] < *own.as_bytes() {
                previous = previous.max(Some(contender));
            }
        }
        Ok(previous.map(|name| String::from_utf8_lossy(&name).into_owned()))
    }

    async fn call_existing(&self, request: Request) -> Result<Bytes> {
        self.call(request).await?.context("a key of ZooKeeper is missing")
    }

    /// Returns the body of the answer, or `None` if a needed key is missing or a new one exists.
    async fn call(&self, request: Request) -> Result<Option<Bytes>> {
        let mut answer = self.connection.exchange(&request.0).await?;
        let _request_number = answer.try_get_i32()?;
        let _transaction = answer.try_get_i64()?;
        match answer.try_get_i32()? {
            0 => Ok(Some(answer)),
            NO_NODE | NODE_EXISTS => Ok(None),
            code => bail!("ZooKeeper refused a request with the code {code}"),
        }
    }
}

/// Request in the encoding of Jute.
#[derive(Default)]
struct Request(BytesMut);

impl Request {
    /// Begins a request of this type. Answers have the order of the requests, so all have the same number.
    fn of(kind: i32) -> Self {
        Self(BytesMut::with_capacity(512)).number(1).number(kind)
    }

    fn create(key: &str, value: &[u8], flags: i32) -> Self {
        let request = Self::of(CREATE).key(key).buffer(value);
        // One access rule: all permissions for anyone.
        let request = request.number(1).number(31).buffer(b"world").buffer(b"anyone");
        request.number(flags)
    }

    /// Begins a step of a transaction; `None` ends the transaction.
    fn step(self, kind: Option<i32>) -> Self {
        self.number(kind.unwrap_or(-1)).flag(kind.is_none()).number(-1)
    }

    fn write(self, key: &str, value: &[u8]) -> Self {
        self.key(key).buffer(value).number(ANY_VERSION)
    }

    fn key(self, key: &str) -> Self {
        self.buffer(format!("/{key}").as_bytes())
    }

    fn buffer(self, bytes: &[u8]) -> Self {
        let mut request = self.number(i32::try_from(bytes.len()).unwrap_or(i32::MAX));
        // With room for the fields that follow a large value.
        request.0.reserve(bytes.len() + 64);
        request.0.put_slice(bytes);
        request
    }

    fn number(mut self, number: i32) -> Self {
        self.0.put_i32(number);
        self
    }

    fn long(mut self, number: i64) -> Self {
        self.0.put_i64(number);
        self
    }

    fn flag(mut self, is_set: bool) -> Self {
        self.0.put_u8(is_set.into());
        self
    }
}

fn take_buffer(answer: &mut Bytes) -> Result<Bytes> {
    let length = usize::try_from(answer.try_get_i32()?)?;
    ensure!(length <= answer.len(), "a short answer of ZooKeeper");
    Ok(answer.split_to(length))
}
