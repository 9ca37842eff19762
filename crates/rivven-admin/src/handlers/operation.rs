//! Declaration of an operation: one typed request, from which the route of the server and the request of a client are
//! both made.

use std::marker::PhantomData;

use bytes::Bytes;
use futures_util::{FutureExt as _, future::BoxFuture};
use hyper::Method;
use percent_encoding::utf8_percent_encode;
use rivven_cluster::transport::admission::Cost;
use serde::Serialize;

use super::{Call, Rules};
use crate::{
    access::permission::Permission,
    api::schema::Describe,
    error::{Answer, ApiError, ok},
    query::{
        IN_PATH, IN_QUERY, Query,
        field::{Description, Field, Written},
    },
};

/// Declares an operation. Add it to the list in `routing/routes.rs`, and the rest follows: routing, permissions,
/// admission, the audit log, the OpenAPI document, the manual's tables and the client.
///
/// ```text
/// /// Summary.
/// EvictMember {
///     /// Name of the group.
///     name: String,
///     /// Name of the member.
///     member: String,
/// }
/// DELETE "/v1/group-members/{*name}" -> EvictedBody;
/// tag: Groups, needs: ChangeKeys, cost: SERVICE_WRITE, audit: "group.evict";
/// answer: evict, rules: |request, rules| rules.keys = keys_of(&request.name)
/// ```
///
/// | Part | Meaning |
/// |---|---|
/// | name | the type of the request; in snake case, the operation's id |
/// | fields | parameters and body, see [`field`](crate::query::field) |
/// | path | see [`Route::path`] |
/// | answer | may be followed by other possible bodies (`\| Body`), and by another media type (`as BYTES`) with the data of its events (`as EVENT_STREAM[Body]`) |
/// | `tag`, `needs`, `cost` | a [`Tag`], a [`Permission`], and one of [`costs`](super::costs) |
/// | `audit` | the action in the audit log; only reads may omit it |
/// | `etag` | optional, an [`EntityTag`] |
/// | [`answer`] or [`respond`] | the handler, an `async fn(Request, Call)` |
/// | `rules` | optional; adapts the [`Rules`] to the parameters before the sender is checked, and may refuse them |
macro_rules! operation {
    (@option) => { None };
    (@option $value:expr) => { Some($value) };
    (
        #[doc = $summary:literal]
        $name:ident $({ $($fields:tt)* })?
        $method:ident $path:literal -> $answer:ty $(| $other:ty)* $(as $media:ident $([$($event:ty),*])?)?;
        tag: $tag:ident, needs: $needs:ident, cost: $cost:ident $(, audit: $action:literal)? $(, etag: $etag:ident)?;
        $run:ident: $handler:expr $(, rules: $rules:expr)?
    ) => {
        $crate::query::field::parameters! {
            #[doc = concat!("`", stringify!($method), " ", $path, "`:", $summary)]
            $name $({ $($fields)* })?
        }

        impl $crate::handlers::operation::Operation for $name {
            type Answer = $answer;

            fn encode(&self) -> $crate::handlers::operation::Encoded<$answer> {
                $crate::handlers::operation::Encoded::new(::hyper::Method::$method, $path, self)
            }
        }

        impl $name {
            pub(crate) const ROUTE: $crate::handlers::operation::Route = $crate::handlers::operation::Route {
                name: stringify!($name),
                summary: $summary.trim_ascii(),
                method: stringify!($method),
                path: $path,
                stem: $crate::handlers::operation::stem($path),
                tag: $crate::handlers::operation::Tag::$tag,
                permission: $crate::access::permission::Permission::$needs,
                cost: $crate::handlers::costs::$cost,
                action: $crate::handlers::operation::operation!(@option $($action)?),
                etag: $crate::handlers::operation::operation!(@option $($crate::handlers::operation::EntityTag::$etag)?),
                takes_body: <$name as $crate::query::field::Field>::HAS_BODY,
                explain: <$name as $crate::query::field::Field>::explain,
                is_json: <$answer as $crate::api::schema::Described>::IS_JSON,
                answers: &[
                    <$answer as $crate::api::schema::Described>::describe
                    $(, <$other as $crate::api::schema::Described>::describe)*
                ],
                media: $crate::handlers::operation::operation!(@option $($crate::error::$media)?),
                events: &[$($($(<$event as $crate::api::schema::Described>::describe),*)?)?],
                prepare: |query, _rules| {
                    let request = <$name as $crate::query::field::Field>::from_query("", query)?;
                    $($crate::handlers::operation::adapt(&request, _rules, $rules)?;)?
                    Ok($crate::handlers::operation::$run(request, $handler))
                },
            };
        }
    };
}

pub(crate) use operation;

/// Typed request of the admin API.
pub trait Operation {
    /// Body of a successful answer.
    type Answer;

    /// Method, path, query and body of the request.
    fn encode(&self) -> Encoded<Self::Answer>;
}

/// Request of any operation that answers with an `A`, as it is sent.
#[derive(Debug)]
pub struct Encoded<A> {
    /// Method of the request.
    pub method: Method,
    /// Path with its query, percent-encoded.
    pub target: String,
    /// Body; empty if the request has none.
    pub body: Bytes,
    answer: PhantomData<fn() -> A>,
}

impl<A> Encoded<A> {
    pub(crate) fn new(method: Method, path: &str, request: &impl Field) -> Self {
        let mut written = Written::default();
        request.write("", &mut written);
        let mut target = path.to_owned();
        let mut query = Vec::new();
        for (name, value) in &written.parameters {
            match split(path) {
                Some((before, in_path, after)) if in_path.trim_start_matches('*') == *name => {
                    target = format!("{before}{}{after}", utf8_percent_encode(value, IN_PATH));
                }
                _ => query.push(format!("{name}={}", utf8_percent_encode(value, IN_QUERY))),
            }
        }
        if !query.is_empty() {
            target = format!("{target}?{}", query.join("&"));
        }
        Self {
            method,
            target,
            body: written.body,
            answer: PhantomData,
        }
    }
}

impl<A> Operation for Encoded<A> {
    type Answer = A;

    fn encode(&self) -> Self {
        Self {
            method: self.method.clone(),
            target: self.target.clone(),
            body: self.body.clone(),
            answer: PhantomData,
        }
    }
}

/// Operation as the server sees it.
pub(crate) struct Route {
    /// Name of the type of the request.
    pub(crate) name: &'static str,
    /// Effect of the request, in one sentence.
    pub(crate) summary: &'static str,
    pub(crate) method: &'static str,
    /// Path with at most one parameter: `{id}` is a number, `{*name}` is the rest of the path, which is not empty and
    /// may contain slashes, and any other `{name}` is one segment.
    pub(crate) path: &'static str,
    /// Beginning of every path that may be meant for this route. It rules out the other routes without parsing them.
    pub(crate) stem: &'static str,
    pub(crate) tag: Tag,
    pub(crate) permission: Permission,
    pub(crate) cost: Cost,
    /// Action in the audit log.
    pub(crate) action: Option<&'static str>,
    pub(crate) etag: Option<EntityTag>,
    pub(crate) takes_body: bool,
    /// [`Field::explain`] of the request.
    pub(crate) explain: fn(&'static str, &'static str, &mut Description),
    /// Whether the answer is JSON, unless the client asks for events.
    pub(crate) is_json: bool,
    /// Possible bodies of the answer.
    pub(crate) answers: &'static [Describe],
    /// Media type of an answer that is not JSON.
    pub(crate) media: Option<&'static str>,
    /// Possible data of server-sent events.
    pub(crate) events: &'static [Describe],
    /// Takes the parameters of a request, adapts the rules to them, and returns what to run.
    pub(crate) prepare: fn(&mut Query, &mut Rules) -> Result<Run, ApiError>,
}

/// Meaning of the `ETag` of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EntityTag {
    /// The answer depends only on the partition map of nodes, topics and settings, whose generation is its version.
    PartitionMap,
    /// Revision of the keys. A change may depend on it.
    Revision,
}

impl Route {
    /// Parameters and body.
    pub(crate) fn fields(&self) -> Description {
        let mut described = Description::default();
        (self.explain)("", "", &mut described);
        described
    }

    /// Path as the OpenAPI document and the manual show it.
    pub(crate) fn shown_path(&self) -> String {
        self.path.replace("{*", "{")
    }

    /// Name of the parameter in the path.
    pub(crate) fn argument_name(&self) -> Option<&'static str> {
        split(self.path).map(|(_, name, _)| name.trim_start_matches('*'))
    }

    /// Whether the header `Accept` chooses between JSON and server-sent events.
    pub(crate) const fn offers_events(&self) -> bool {
        self.is_json && !self.events.is_empty()
    }

    /// Whether the operation changes a key, which may depend on the revision of the key.
    pub(crate) fn changes_key(&self) -> bool {
        self.etag == Some(EntityTag::Revision) && self.method != "GET"
    }

    /// Whether `path` begins with [`Self::stem`]. One byte rules out most routes.
    pub(crate) fn may_match(&self, path: &str) -> bool {
        let stem = self.stem.as_bytes();
        let begin = path.as_bytes().get(..stem.len());
        begin.is_some_and(|begin| begin.last() == stem.last() && begin == stem)
    }

    /// Text of `path` in place of the parameter, or the empty text if the route has none. `None` if `path` does not
    /// match.
    pub(crate) fn argument<'a>(&self, path: &'a str) -> Option<&'a str> {
        if !self.may_match(path) {
            return None;
        }
        let argument = self.unparsed_argument(path)?;
        let is_id = self.argument_name() == Some("id");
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

/// Text of a declared path before its parameter, without the slash that precedes the parameter.
pub(crate) const fn stem(path: &str) -> &str {
    let mut rest = path.as_bytes();
    while let [_, after @ ..] = rest
        && !matches!(rest, [b'{', ..] | [b'/', b'{', ..])
    {
        rest = after;
    }
    path.split_at(path.len() - rest.len()).0
}

/// Splits a declared path into the text before its parameter, the name of the parameter, and the text after it.
pub(crate) fn split(path: &str) -> Option<(&str, &str, &str)> {
    let (before, rest) = path.split_once('{')?;
    let (name, after) = rest.split_once('}')?;
    Some((before, name, after))
}

/// Group of operations. A generator of clients makes one class or module of each, so a released operation must keep
/// its tag.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Tag {
    Keys,
    Locks,
    #[cfg(feature = "streams")]
    Records,
    #[cfg(feature = "streams")]
    Groups,
    States,
    Topics,
    Nodes,
    Cluster,
    Credentials,
    Monitoring,
}

impl Tag {
    pub(crate) fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }

    pub(crate) const fn description(self) -> &'static str {
        match self {
            Self::Keys => "Keys, transactions, watches and sessions.",
            Self::Locks => "Leases, locks and elections.",
            #[cfg(feature = "streams")]
            Self::Records => "Records of topics, and their offsets.",
            #[cfg(feature = "streams")]
            Self::Groups => "Consumer groups.",
            Self::States => "Replicated states of the program.",
            Self::Topics => "Topics, and the replicas and leaders of their partitions.",
            Self::Nodes => "Members, their roles and weights, and the hash ring.",
            Self::Cluster => {
                "Settings, quotas, feature levels and backups of the cluster, and this document."
            }
            Self::Credentials => "Tokens, certificates, authorities and gossip keys.",
            Self::Monitoring => "Status, health, probes and metrics.",
        }
    }
}

/// Work of a valid request, which takes its body. It runs only if the sender has the permission. A read runs again if
/// its answer has found no memory.
pub(crate) type Run = Box<dyn Fn(Call, Bytes) -> BoxFuture<'static, Answer> + Send + Sync>;

/// Runs a handler that returns the declared JSON body.
pub(crate) fn answer<O, F>(request: O, handler: fn(O, Call) -> F) -> Run
where
    O: Operation<Answer: Serialize> + Field + Clone + Send + Sync + 'static,
    F: Future<Output = Result<O::Answer, ApiError>> + Send + 'static,
{
    Box::new(move |call, body| {
        let answering = handler(with_body(&request, &body), call);
        answering.map(|answer| ok(&answer?)).boxed()
    })
}

/// Runs a handler whose response has headers of its own, is written in pieces, or is not JSON. The compiler cannot
/// compare it with the declared body.
pub(crate) fn respond<O, F>(request: O, handler: fn(O, Call) -> F) -> Run
where
    O: Field + Clone + Send + Sync + 'static,
    F: Future<Output = Answer> + Send + 'static,
{
    Box::new(move |call, body| handler(with_body(&request, &body), call).boxed())
}

fn with_body<O: Field + Clone>(request: &O, body: &Bytes) -> O {
    let mut request = request.clone();
    request.set_body(body);
    request
}

/// Calls the `rules` of a declaration.
pub(crate) fn adapt<O, C: Checked>(
    request: &O,
    rules: &mut Rules,
    change: impl FnOnce(&O, &mut Rules) -> C,
) -> Result<(), ApiError> {
    change(request, rules).refusal()
}

/// Result of the `rules` of a declaration: nothing, or a `Result` if they check the parameters.
pub(crate) trait Checked {
    fn refusal(self) -> Result<(), ApiError>;
}

impl Checked for () {
    fn refusal(self) -> Result<(), ApiError> {
        Ok(())
    }
}

impl<T> Checked for Result<T, ApiError> {
    fn refusal(self) -> Result<(), ApiError> {
        self.map(drop)
    }
}
