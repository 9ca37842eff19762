//! OpenAPI document, made from the declarations of the operations.

use std::{collections::BTreeMap, sync::LazyLock};

use bytes::Bytes;
use hyper::StatusCode;
use rivven_types::{Explanation, codes};
use serde::de::{Error as _, value::Error};
use serde_json::{Map, Value, json};

use super::{
    routes::{routes, tags},
    time_limit::TimeLimit,
};
use crate::{
    access::{founding, permission::Permission},
    api::schema::{Describe, Described as _, Raw, Schemas, choice, unsigned},
    error::{Answer, BYTES, EVENT_STREAM, ErrorBody, JSON, TEXT, plain},
    handlers::{
        Call,
        operation::{Route, operation},
    },
    query::field::{Description, Kind},
};

operation! {
    /// Read the description of this API.
    Openapi
    GET "/v1/openapi.json" -> Raw as JSON;
    tag: Cluster, needs: Open, cost: CORE_READ;
    respond: serve
}

async fn serve(_: Openapi, _: Call) -> Answer {
    let document = document().map_err(|cause| Explanation::new(codes::INTERNAL, cause))?;
    Ok(plain(StatusCode::OK, JSON, document))
}

/// The document as JSON, or the reason why an endpoint cannot be described. Made at the first request.
pub(crate) fn document() -> Result<Bytes, String> {
    static DOCUMENT: LazyLock<Result<Bytes, String>> = LazyLock::new(|| Ok(format!("{}\n", make()?).into()));
    DOCUMENT.clone()
}

fn make() -> Result<Value, String> {
    let mut paths = BTreeMap::<_, Map<_, _>>::new();
    let mut schemas = Schemas::new();
    for route in routes() {
        let operation = describe(route, &mut schemas).map_err(|error| format!("{}: {error}", route.name))?;
        let methods = paths.entry(route.shown_path()).or_default();
        methods.insert(route.method.to_lowercase(), operation);
    }
    let tags = tags()
        .into_iter()
        .map(|tag| json!({ "name": tag.name(), "description": tag.description() }));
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
        "tags": tags.collect::<Vec<_>>(),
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

fn describe(route: &Route, schemas: &mut Schemas) -> Result<Value, Error> {
    let mut fields = route.fields();
    TimeLimit::describe(&mut fields);
    let (description, security) = access(route.permission, fields.has("plan"));
    let mut operation = json!({
        "operationId": snake_case(route.name),
        "tags": [route.tag.name()],
        "summary": route.summary.trim_end_matches('.'),
        "description": description,
        "security": security,
        // Counts against the rates of services, and is refused first when memory is short.
        "x-rivven-service": route.cost.is_service(),
        "parameters": parameter_list(route, &fields),
        "responses": responses(route, fields.has("start_after"), schemas)?,
    });
    if let Some((operation, describe_body)) = operation.as_object_mut().zip(fields.body) {
        let body = match describe_body(schemas)? {
            Some(schema) => json!({ "required": true, "content": { JSON: { "schema": schema } } }),
            None => json!({ "content": { BYTES: raw(BYTES) } }),
        };
        operation.insert("requestBody".to_owned(), body);
    }
    Ok(operation)
}

/// Description of the needed role, and the alternatives of credentials.
fn access(permission: Permission, has_plan: bool) -> (String, Value) {
    if permission == Permission::Open {
        return ("Needs no credential.".to_owned(), json!([]));
    }
    let needs = match permission {
        Permission::AnyRole => "Needs any role.".to_owned(),
        permission => format!("Needs the role `{}`.", permission.role()),
    };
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

fn snake_case(name: &str) -> String {
    let mut text = String::new();
    for letter in name.chars() {
        if letter.is_ascii_uppercase() && !text.is_empty() {
            text.push('_');
        }
        text.push(letter.to_ascii_lowercase());
    }
    text
}

fn parameter_list(route: &Route, fields: &Description) -> Vec<Value> {
    let text = |is_required| json!({ "type": "string", "minLength": u8::from(is_required) });
    let mut list = Vec::new();
    for field in &fields.parameters {
        let schema = match field.kind {
            Kind::Text => text(field.is_required),
            Kind::Flag => json!({ "type": "boolean" }),
            Kind::Number { maximum } => unsigned(maximum),
            Kind::Choice(names) => choice(names),
        };
        list.push(json!({
            "in": if route.argument_name() == Some(field.name) { "path" } else { "query" },
            "name": field.name,
            "description": field.text,
            "required": field.is_required,
            "schema": schema,
        }));
    }
    for (header, applies) in [
        ("If-Match", route.changes_key()),
        ("If-None-Match", route.etag.is_some()),
        (founding::NAME, true),
    ] {
        list.extend(
            applies
                .then(|| json!({ "in": "header", "name": header, "required": false, "schema": text(false) })),
        );
    }
    list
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
