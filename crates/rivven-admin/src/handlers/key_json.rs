//! JSON of keys, written in pieces. A value of 1 MiB is never encoded whole, because thousands of watches may send it.

use rivven_cluster::{KvEntry, keys::KvEvent};

use crate::pieces::Writer;

/// Bytes of a value that are encoded at once. A multiple of three, so that only the end has padding.
const VALUE_CHUNK: usize = 3 << 10;

/// Writes a [`ListingBody`](crate::api::ListingBody).
pub(super) async fn listing(out: &mut Writer, revision: u64, entries: &[(String, KvEntry)], more: bool) {
    out.text(format_args!(r#"{{"revision":{revision},"entries":["#));
    for (index, (key, entry)) in entries.iter().enumerate() {
        out.raw(if index > 0 { "," } else { "" });
        key_body(out, key, entry).await;
        out.send_if_full().await;
    }
    out.text(format_args!(r#"],"more":{more}}}"#));
}

/// Writes a [`ChangesBody`](crate::api::ChangesBody).
pub(super) async fn changes(out: &mut Writer, revision: u64, events: &[KvEvent]) {
    out.text(format_args!(r#"{{"revision":{revision},"changes":["#));
    for (index, event) in events.iter().enumerate() {
        out.text(if index > 0 { r#",{"key":"# } else { r#"{"key":"# });
        out.json(&event.key);
        out.text(r#","entry":"#);
        match &event.entry {
            Some(entry) => key_body(out, &event.key, entry).await,
            None => out.text("null"),
        }
        out.text('}');
        out.send_if_full().await;
    }
    out.text("]}");
}

/// Writes a [`KeyBody`](crate::api::KeyBody).
async fn key_body(out: &mut Writer, key: &str, entry: &KvEntry) {
    out.raw(r#"{"key":"#);
    out.string(key);
    out.raw(r#","value_base64":""#);
    for chunk in entry.value.chunks(VALUE_CHUNK) {
        out.base64(chunk);
        out.send_if_full().await;
    }
    out.field(r#"","create_revision":"#, &entry.create_revision);
    out.field(r#","mod_revision":"#, &entry.mod_revision);
    out.field(r#","version":"#, &entry.version);
    if let Some(lease) = entry.lease {
        out.field(r#","lease":"#, &lease.0);
    }
    out.raw("}");
}
