//! Endpoint as the server sees it, and the paths that match it.

use rivven_cluster::transport::admission::Cost;

use super::schema::Describe;
use crate::{
    access::permission::Permission,
    error::ApiError,
    handlers::{Params, Run},
};

/// Row of the table of endpoints.
pub(crate) struct Route {
    /// Name of the row.
    pub(crate) name: &'static str,
    /// Effect of the request, in one sentence.
    pub(crate) summary: &'static str,
    pub(crate) method: &'static str,
    /// Path with at most one parameter: `{id}` is a number, `{*name}` is the rest of the path, which is not empty and
    /// may contain slashes, and any other `{name}` is one segment.
    pub(crate) path: &'static str,
    pub(crate) permission: Permission,
    pub(crate) cost: Cost,
    /// Action in the audit log.
    pub(crate) action: Option<&'static str>,
    /// Body of the request.
    pub(crate) request: Describe,
    /// Possible bodies of the answer.
    pub(crate) answers: &'static [Describe],
    /// Media type of an answer that is not JSON.
    pub(crate) media: Option<&'static str>,
    /// Possible data of server-sent events.
    pub(crate) events: &'static [Describe],
    /// Checks the parameters of a request, and returns what to run.
    pub(crate) prepare: fn(&mut Params<'_>) -> Result<Run, ApiError>,
}

impl Route {
    /// Text of `path` in place of the parameter, or the empty text if the route has none. `None` if `path` does not
    /// match.
    pub(crate) fn argument<'a>(&self, path: &'a str) -> Option<&'a str> {
        let is_id = self.path.contains("{id}");
        let argument = self.unparsed_argument(path)?;
        (!is_id || argument.parse::<u64>().is_ok()).then_some(argument)
    }

    /// Like [`Self::argument`], but an id need not be a number.
    pub(crate) fn unparsed_argument<'a>(&self, path: &'a str) -> Option<&'a str> {
        let Some((before, name, after)) = split(self.path) else {
            return (path == self.path).then_some("");
        };
        let argument = path.strip_prefix(before)?.strip_suffix(after)?;
        let fits = match name.starts_with('*') {
            true => !argument.is_empty(),
            false => !argument.contains('/'),
        };
        fits.then_some(argument)
    }
}

/// Splits a declared path into the text before its parameter, the name of the parameter, and the text after it.
pub(super) fn split(path: &str) -> Option<(&str, &str, &str)> {
    let (before, rest) = path.split_once('{')?;
    let (name, after) = rest.split_once('}')?;
    Some((before, name, after))
}
