//! Pages of listings: the parameters `limit` and `start_after`, and the JSON object that holds a page.

use std::str::FromStr;

use bytes::Bytes;
use serde::Serialize;

use crate::{
    error::ApiError,
    pieces::Writer,
    query::{bad_parameter, field::parameters},
};

parameters! {
    /// Requested part of a listing whose entries are sorted by `K`. Without parameters, it is the whole listing.
    Paging<K> {
        /// Maximum number of entries.
        limit: Option<usize>,
        /// Last entry of the previous page.
        start_after: Option<K>,
    }
}

impl Paging<String> {
    /// Parses a position that has a form of its own. `form` describes a valid one.
    pub(super) fn parse<K: FromStr>(self, form: &str) -> Result<Paging<K>, ApiError> {
        let start_after = self.start_after.map(|text| text.parse()).transpose();
        Ok(Paging {
            limit: self.limit,
            start_after: start_after.map_err(|_| bad_parameter(format!("`start_after` is not {form}")))?,
        })
    }
}

impl<K> Paging<K> {
    pub(super) const fn is_paged(&self) -> bool {
        self.limit.is_some() || self.start_after.is_some()
    }

    /// Returns `true` if `key` comes after `start_after`.
    pub(super) fn admits(&self, key: &K) -> bool
    where
        K: Ord,
    {
        self.start_after.as_ref().is_none_or(|after| key > after)
    }

    pub(super) fn begin(&self, out: Writer) -> ListingWriter {
        ListingWriter {
            out,
            separator: '{',
            left: self.limit.unwrap_or(usize::MAX),
            more: self.is_paged().then_some(false),
        }
    }
}

/// Writes a JSON object field by field, as `serde_json` would. Its lists together have at most `limit` entries.
pub(super) struct ListingWriter {
    out: Writer,
    /// Text before the next field.
    separator: char,
    /// Number of entries that still fit.
    left: usize,
    /// True if entries were left out; `None` if no page was requested.
    more: Option<bool>,
}

impl ListingWriter {
    pub(super) fn field(&mut self, name: &str, value: &impl Serialize) {
        self.name(name);
        self.out.json(value);
    }

    /// Writes an array.
    pub(super) fn list<T: Serialize + Send>(
        &mut self,
        name: &str,
        entries: impl Iterator<Item = T> + Send,
    ) -> impl Future<Output = ()> + Send {
        self.name(name);
        self.entries(('[', ']'), entries, |out, entry| out.json(&entry))
    }

    /// Writes an object.
    pub(super) fn map<T: Serialize + Send>(
        &mut self,
        name: &str,
        entries: impl Iterator<Item = (String, T)> + Send,
    ) -> impl Future<Output = ()> + Send {
        self.name(name);
        self.entries(('{', '}'), entries, |out, (key, value)| {
            out.json(&key);
            out.text(':');
            out.json(&value);
        })
    }

    /// Ends the object, a page with the field `more`. Returns the last bytes.
    pub(super) fn finish(mut self) -> Bytes {
        if let Some(more) = self.more {
            self.field("more", &more);
        }
        self.out.text("}\n");
        self.out.finish()
    }

    fn name(&mut self, name: &str) {
        let separator = std::mem::replace(&mut self.separator, ',');
        self.out.text(format_args!("{separator}\"{name}\":"));
    }

    async fn entries<T>(
        &mut self,
        (open, close): (char, char),
        entries: impl Iterator<Item = T>,
        write: fn(&mut Writer, T),
    ) {
        self.out.text(open);
        for (index, entry) in entries.enumerate() {
            let Some(left) = self.left.checked_sub(1) else {
                self.more = Some(true);
                break;
            };
            self.left = left;
            if index > 0 {
                self.out.text(',');
            }
            write(&mut self.out, entry);
            self.out.send_if_full().await;
        }
        self.out.text(close);
    }
}
