//! [`ChangeTexts`]: the JSON of the latest changes, which is written once for all watches of a range.

use std::{
    collections::VecDeque,
    sync::{Arc, Mutex},
};

use rivven_cluster::keys::{KeyRange, KvEvent};
use rivven_types::internal::lock;

use super::key_json;
use crate::pieces::Writer;

/// Number of texts that are kept. The watches of a range send a change at about the same time, so a few are enough.
const MAX_TEXTS: usize = 8;

/// Size limit in bytes of the changes in a text that is kept. Each watch writes larger ones itself, in pieces.
const MAX_CHANGES_BYTES: usize = 16 << 10;

/// Bytes of JSON that a change has in addition to its key and value, roughly.
const CHANGE_BYTES: usize = 128;

/// Latest texts, the newest first.
#[derive(Debug, Default)]
pub(crate) struct ChangeTexts(Mutex<VecDeque<Text>>);

#[derive(Debug)]
struct Text {
    revision: u64,
    range: KeyRange,
    json: Arc<str>,
}

impl ChangeTexts {
    /// Like [`key_json::changes`], for all `events` that `range` has in `revision`.
    pub(super) async fn write(&self, out: &mut Writer, range: &KeyRange, revision: u64, events: &[KvEvent]) {
        match self.json(range, revision, events).await {
            Some(json) => out.long_text(&json).await,
            None => key_json::changes(out, revision, events).await,
        }
    }

    /// Shared text of `events`. `None` if they are too large.
    async fn json(&self, range: &KeyRange, revision: u64, events: &[KvEvent]) -> Option<Arc<str>> {
        if let Some(json) = self.find(range, revision) {
            return Some(json);
        }
        let bytes: usize = events.iter().map(size).sum();
        if bytes > MAX_CHANGES_BYTES {
            return None;
        }
        let mut out = Writer::whole(2 * bytes);
        key_json::changes(&mut out, revision, events).await;
        let json = Arc::<str>::from(str::from_utf8(&out.finish()).ok()?);
        let mut texts = lock(&self.0);
        texts.truncate(MAX_TEXTS - 1);
        texts.push_front(Text {
            revision,
            range: range.clone(),
            json: Arc::clone(&json),
        });
        Some(json)
    }

    fn find(&self, range: &KeyRange, revision: u64) -> Option<Arc<str>> {
        let texts = lock(&self.0);
        let found = texts
            .iter()
            .find(|text| text.revision == revision && text.range == *range);
        found.map(|text| Arc::clone(&text.json))
    }
}

fn size(event: &KvEvent) -> usize {
    event.key.len() + event.entry.as_ref().map_or(0, |entry| entry.value.len()) + CHANGE_BYTES
}

#[cfg(test)]
mod tests {
    use rivven_cluster::{
        KvTxn,
        keys::{KvCommand, KvOp, KvStore},
    };

    use super::*;

    #[tokio::test]
    async fn a_text_is_shared_by_the_watches_of_one_range_unless_it_is_large() {
        let mut store = KvStore::new();
        let both = KvTxn::new().then(KvOp::put("a", "1")).then(KvOp::put("b", "2"));
        store.execute(KvCommand::Txn(both));
        store.execute(KvCommand::put("a", vec![0; MAX_CHANGES_BYTES]));
        let texts = ChangeTexts::default();
        let json = async |range: KeyRange, revision: u64| {
            let mut events = store.changes(&range, revision, usize::MAX).unwrap().events;
            events.retain(|event| event.revision == revision);
            texts.json(&range, revision, &events).await
        };
        let all = json(KeyRange::all(), 1).await.unwrap();
        let one = json(KeyRange::key("a"), 1).await.unwrap();
        assert!(all.contains(r#""b""#) && !one.contains(r#""b""#));
        assert!(Arc::ptr_eq(&all, &json(KeyRange::all(), 1).await.unwrap()));
        assert_eq!(json(KeyRange::all(), 2).await, None);
    }
}
