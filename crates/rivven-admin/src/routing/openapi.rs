//! OpenAPI document, made from the table of endpoints.
//!
//! Paths, permissions and bodies come from the rows. Query parameters are those that a handler asks for.

use std::{collections::BTreeMap, sync::LazyLock};

use bytes::Bytes;
use hyper::HeaderMap;
use rivven_cluster::identity::Rights;
use serde::de::{Error as _, value::Error};
use serde_json::{Map, Value, json};

use super::{
    endpoints::ROUTES,
    route::{Route, split},
    schema::{Describe, Described as _, Schemas, choice, unsigned},
    tags,
};
use crate::{
    access::{founding, permission::Permission},
    error::{BYTES, EVENT_STREAM, ErrorBody, JSON, TEXT},
    handlers::{Params, Rules},
    query::{Asked, Kind, Query},
};

/// Query parameter, and whether it is required.
type Parameter = (Asked, bool);

/// The document as JSON, or the reason why an endpoint cannot be described. Made at the first request.
pub(crate) fn document() -> Result<Bytes, String> {
    static DOCUMENT: LazyLock<Result<Bytes, String>> = LazyLock::new(|| Ok(format!("{}\n", make()?).into()));
    DOCUMENT.clone()
}

fn make() -> Result<Value, String> {
    let mut paths = BTreeMap::<_, Map<_, _>>::new();
    let mut schemas = Schemas::new();
    for route in ROUTES {
        let operation = operation(route, &mut schemas).map_err(|error| format!("{}: {error}", route.name))?;
        let methods = paths.entry(route.path.replace("{*", "{")).or_default();
        methods.insert(route.method.to_lowercase(), operation);
    }
    add_topic_settings(&mut schemas)?;
    widen_producer_time(&mut schemas);
    Ok(json!({
        "openapi": "3.1.0",
        "info": {
            "title": "rivven admin API",
            "version": env!("CARGO_PKG_VERSION"),
            "description": "docs/operating/admin-api.md explains the requests, and docs/errors.md the error codes. \
                Over TLS, a client certificate can replace the token. Later releases may add fields to answers.",
        },
        // Relative to this document, so that it also holds below a prefix.
        "servers": [{ "url": ".." }],
        "tags": tags::list(),
        "paths": paths,
        "components": {
            "schemas": schemas,
            "headers": { founding::NAME: {
                "description": "Id of the history of the node. Send it in a request to be refused by any other history.",
                "schema": { "type": "string" },
            } },
            "securitySchemes": { "token": { "type": "http", "scheme": "bearer" } },
        },
    }))
}

/// Adds the field that the handlers of topics write beside those of their bodies, which can get no new fields.
fn add_topic_settings(schemas: &mut Schemas) -> Result<(), String> {
    let settings = json!({
        "description": "Settings of the topic itself, if it has any. Only below /v1/topics.",
        "type": "object",
        "additionalProperties": { "type": "string" },
    });
    for name in ["TopicBody", "AssignmentsBody"] {
        let fields = schemas
            .get_mut(name)
            .and_then(|schema| schema.get_mut("properties")?.as_object_mut());
        let fields = fields.ok_or_else(|| format!("{name} has no schema"))?;
        fields.insert("settings".to_owned(), settings.clone());
    }
    Ok(())
}

/// Leaves the type of a record's `producer_time_ms` open.
///
/// The counters, sizes and times of the cluster fit `int64`, but a producer may store any 64 bits here. With `int64`,
/// one such record would keep a generated client from decoding every answer that contains it.
fn widen_producer_time(schemas: &mut Schemas) {
    // A build without records has no such schema.
    let record = schemas.get_mut("RecordBody");
    if let Some(time) = record.and_then(|record| record.pointer_mut("/properties/producer_time_ms")) {
        *time = json!({
            "description": "Milliseconds since 1970 as the producer has given them, or null. A whole number from 0 to \
                2^64 - 1, so it may not fit int64.",
        });
    }
}

fn operation(route: &Route, schemas: &mut Schemas) -> Result<Value, Error> {
    let (rules, query) = parameters(route)?;
    let has = |name| query.iter().any(|(asked, _)| asked.name == name);
    let name = route.name.to_lowercase();
    let (description, security) = access(route.permission, has("plan"));
    let tag = tags::of_path(route.path).ok_or_else(|| Error::custom("give its path a tag in `tags.rs`"))?;
    let mut operation = json!({
        "operationId": name,
        "tags": [tag],
        "summary": route.summary.trim_end_matches('.'),
        "description": description,
        "security": security,
        // Counts against the rates of services, and is refused first when memory is short.
        "x-rivven-service": route.cost.is_service(),
        "parameters": parameter_list(route, &rules, &query),
        "responses": responses(route, has("start_after"), schemas)?,
    });
    if let Some(fields) = operation.as_object_mut().filter(|_| rules.takes_body) {
        let body = match (route.request)(schemas)? {
            Some(schema) => json!({ "required": true, "content": { JSON: { "schema": schema } } }),
            None => json!({ "content": { BYTES: raw(BYTES) } }),
        };
        fields.insert("requestBody".to_owned(), body);
    }
    Ok(operation)
}

/// Description of the needed role, and the alternatives of credentials.
fn access(permission: Permission, has_plan: bool) -> (String, Value) {
    if permission == Permission::Open {
        return ("Needs no credential.".to_owned(), json!([]));
    }
    let needs = format!("Needs the role `{}`.", permission.role());
    match permission.acts() && !has_plan {
        true => (needs, json!([{ "token": [] }])),
        false => (
            format!(
                "{needs} The setting `admin.anonymous` decides about reads and plans without a credential."
            ),
            json!([{ "token": [] }, {}]),
        ),
    }
}

/// Rules of a route, and its query parameters.
fn parameters(route: &Route) -> Result<(Rules, Vec<Parameter>), Error> {
    let prepare = |given: &[Asked]| {
        let mut params = Params {
            argument: "1",
            query: Query::recording(given),
            headers: &HeaderMap::new(),
            rights: Rights::MEMBER,
            rules: Rules::new(route.permission, route.cost),
        };
        let prepared = (route.prepare)(&mut params).map(|_| params.rules);
        (prepared, params.query.into_asked())
    };
    // A handler stops at a missing parameter, so it gets all that it has asked for until it is satisfied.
    let mut given = Vec::new();
    let (rules, asked) = loop {
        match prepare(&given) {
            (Ok(rules), asked) => break (rules, asked),
            (Err(_), asked) if asked.len() > given.len() => given = asked,
            (Err(error), _) => return Err(Error::custom(error.body.message)),
        }
    };
    let with_need = asked.into_iter().map(|asked| {
        let others = given.iter().filter(|other| other.name != asked.name);
        let is_required = prepare(&others.cloned().collect::<Vec<_>>()).0.is_err();
        (asked, is_required)
    });
    Ok((rules, with_need.collect()))
}

fn parameter_list(route: &Route, rules: &Rules, query: &[Parameter]) -> Vec<Value> {
    let text = |is_required| json!({ "type": "string", "minLength": u8::from(is_required) });
    let mut list = Vec::new();
    if let Some((_, name, _)) = split(route.path) {
        let schema = if name == "id" {
            unsigned(u64::MAX)
        } else {
            text(true)
        };
        list.push(parameter("path", name.trim_start_matches('*'), true, schema));
    }
    for (asked, is_required) in query {
        let schema = match &asked.kind {
            Kind::Text => text(*is_required),
            Kind::Number { maximum } => unsigned(*maximum),
            Kind::Choice(names) if names == &["true", "false"] => json!({ "type": "boolean" }),
            Kind::Choice(names) => choice(&names.iter().map(String::as_str).collect::<Vec<_>>()),
        };
        list.push(parameter("query", &asked.name, *is_required, schema));
    }
    let has_tag = rules.shows_partition_map || route.path.starts_with("/v1/kv") && route.method == "GET";
    for (header, applies) in [
        ("If-Match", rules.changes_key),
        ("If-None-Match", rules.changes_key || has_tag),
        (founding::NAME, true),
    ] {
        list.extend(applies.then(|| parameter("header", header, false, text(false))));
    }
    list
}

fn parameter(place: &str, name: &str, is_required: bool, schema: Value) -> Value {
    json!({ "in": place, "name": name, "required": is_required, "schema": schema })
}

fn responses(route: &Route, has_pages: bool, schemas: &mut Schemas) -> Result<Value, Error> {
    let mut content = Map::new();
    if let Some(mut schema) = any_of(route.answers, schemas)? {
        if has_pages {
            let more = json!({ "type": "object", "properties": { "more": { "type": "boolean" } } });
            schema = json!({ "allOf": [schema, more] });
        }
        content.insert(JSON.to_owned(), json!({ "schema": schema }));
    }
    match route.media {
        Some(EVENT_STREAM) => {
            let data = any_of(route.events, schemas)?;
            let events = json!({ "schema": { "type": "string" }, "x-event-data": data });
            content.insert(EVENT_STREAM.to_owned(), events);
        }
        Some(media) => drop(content.insert(media.to_owned(), raw(media))),
        None if content.is_empty() => return Err(Error::custom("declare the media type: `Raw as BYTES`")),
        None => {}
    }
    let error = json!({ "schema": ErrorBody::describe(schemas)? });
    let mut unavailable = Map::from_iter([(JSON.to_owned(), error.clone())]);
    // A health check that fails is answered like one that passes.
    unavailable.extend((route.media == Some(TEXT)).then(|| (TEXT.to_owned(), raw(TEXT))));
    let mut responses = json!({
        "200": { "description": "Done.", "content": content },
        "4XX": { "description": "Not done.", "content": { JSON: error } },
        "503": { "description": "Not done: repeat it, on this or another node.", "content": unavailable },
        "504": { "description": "The change may have taken effect.", "content": { JSON: error } },
    });
    if let Some(statuses) = responses.as_object_mut().filter(|_| route.method == "GET") {
        statuses.insert(
            "304".to_owned(),
            json!({ "description": "The tag is in If-None-Match." }),
        );
    }
    let headers = json!({ founding::NAME: { "$ref": format!("#/components/headers/{}", founding::NAME) } });
    let all = responses.as_object_mut().into_iter().flat_map(Map::values_mut);
    for response in all.filter_map(Value::as_object_mut) {
        response.insert("headers".to_owned(), headers.clone());
    }
    Ok(responses)
}

/// Schema that admits each of `types`; `None` if none of them is JSON.
fn any_of(types: &[Describe], schemas: &mut Schemas) -> Result<Option<Value>, Error> {
    let found = types.iter().filter_map(|describe| describe(schemas).transpose());
    let mut found = found.collect::<Result<Vec<_>, _>>()?;
    Ok(match found.len() {
        0 | 1 => found.pop(),
        _ => Some(json!({ "anyOf": found })),
    })
}

fn raw(media: &str) -> Value {
    match media {
        BYTES => json!({ "schema": { "type": "string", "format": "binary" } }),
        JSON => json!({ "schema": { "type": "object" } }),
        _ => json!({ "schema": { "type": "string" } }),
    }
}
