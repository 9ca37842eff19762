//! Requests and their routes, and the OpenAPI document.

use std::collections::BTreeSet;

use rivven_cluster::membership::MemberRole;

use super::{routes::ops, *};
use crate::handlers::{
    members::ChangeOptions,
    operation::{Operation as _, split},
    partitions::PlanQuery,
};

fn found(target: &str) -> Result<Rules, (u16, String)> {
    let (method, target) = target.split_once(' ').unwrap();
    let found = find(
        &method.parse().unwrap(),
        &target.parse().unwrap(),
        &HeaderMap::new(),
    );
    let rules = found.map(|found| found.rules);
    rules.map_err(|error| (error.status().as_u16(), error.explanation.code))
}

#[test]
fn a_request_needs_the_permission_for_its_effect() {
    use Permission as P;
    for (target, needed, keys) in [
        ("HEAD /livez", P::Open, ""),
        ("GET /readyz/raft_leader", P::Open, ""),
        ("GET //readyz/", P::Open, ""),
        ("GET //metrics", P::Metrics, ""),
        ("GET /v1/kv/a/b?consistency=stale", P::ReadKeys, "a/b"),
        ("GET /v1/kv?prefix=a&start_after=b", P::ReadKeys, "a"),
        ("GET /v1/watch?prefix=a%2F", P::ReadKeys, "a/"),
        (
            "PUT /v1/kv/a%2Fb?if_revision=7&timeout_ms=999999&ttl_ms=5000&session=3&seq=4",
            P::ChangeKeys,
            "a/b",
        ),
        ("DELETE /v1/kv/a", P::ChangeKeys, "a"),
        ("GET /v1/watch?key=a", P::ReadKeys, "a"),
        ("GET /v1/changes?key=a&from_revision=1", P::ReadKeys, "a"),
        ("GET /v1/locks?prefix=a", P::ReadKeys, "rivven/locks/a"),
        ("GET /v1/elections", P::ReadKeys, "rivven/elections/"),
        ("GET /v1/members", P::AnyRole, ""),
        (
            "GET /v1/rebalance/plan?exclude=3,4&replace_down=true&pin=orders,pay.ments/3&zones=hard",
            P::View,
            "",
        ),
        ("POST /v1/members/4?role=observer&plan=true", P::View, ""),
        (
            "DELETE /v1/members/4?plan=true&force=sold&wait_ms=9999999",
            P::View,
            "",
        ),
        ("DELETE /v1/members/4?plan=false", P::Manage, ""),
        ("DELETE /v1/members/4?revoke=true", P::Administer, ""),
        ("DELETE /v1/members/4?revoke=true&plan=true", P::View, ""),
        ("GET /v1/debug", P::Manage, ""),
        ("POST /v1/leader/transfer?to=2", P::Manage, ""),
        ("DELETE /v1/tokens/ci", P::Administer, ""),
    ] {
        let found = found(target).ok().unwrap();
        assert_eq!((found.needs, found.keys.as_str()), (needed, keys), "{target}");
    }
}

#[test]
fn invalid_requests_are_refused_with_their_status() {
    let cases = r"
        404 unknown-path: GET /page, GET /metrics/x, GET /v1/kv/, POST /v1/sessions/x, POST /v1/rebalancer,
            GET /v1/features/, GET /v1/featuresque, POST /v1/members/4/fire, POST /v1/members/four,
            POST /v1/rebalance/7/stop, POST /v1/rebalance/x/pause, PUT /v1/nodes/three/weight, PUT /v1/nodes/3,
            POST /v1/nodes/three/drain, POST /v1/nodes/three/resume, GET /metrics/, GET //v1/status, GET //,
            DELETE /v1/join-tokens/a/b, POST /v1/members/4/, POST /v1/nodes/drain
        405 method-not-allowed: PATCH /v1/kv/a, PUT /v1/join-tokens, POST /v1/status, POST /v1/kv?limit=x,
            GET /v1/sessions, GET /v1/features/rivven, POST /v1/features, GET /v1/members/4,
            DELETE /v1/members/4/replace, POST /v1/membership, DELETE /v1/rebalance, POST /v1/rebalance/plan,
            GET /v1/rebalance/7/cancel, DELETE /v1/unclean-elections, PUT /v1/settings, POST /v1/nodes,
            GET /v1/nodes/3/weight, GET /v1/nodes/3/drain, DELETE /v1/nodes/3/resume, POST /livez
        400 bad-parameter: POST /v1/nodes/3/drain?wait_ms=x, POST /v1/leader/transfer?to=-1, GET /v1/status?verbose=1,
            GET /v1/kv/a?consistency=strong, PUT /v1/kv/a?session=3, DELETE /v1/kv/a?ttl_ms=5000,
            POST /v1/features/rivven, POST /v1/features/rivven?level=-1, POST /v1/members/4?role=leader,
            POST /v1/members/4/promote?role=voter, DELETE /v1/members/4?plan=maybe,
            GET /v1/rebalance/plan?exclude=three, GET /v1/rebalance/plan?replace_down=yes,
            GET /v1/rebalance/plan?pin=orders/x, GET /v1/rebalance/plan?zones=soft,
            POST /v1/rebalance?move=orders/3&to=4, POST /v1/rebalance?move=orders&from=1&to=4,
            POST /v1/rebalance?from=1&to=4, POST /v1/rebalance?move=orders/3&from=1&to=4&exclude=2,
            POST /v1/unclean-elections?topic=a&partition=0&node=1, PUT /v1/nodes/3/weight,
            PUT /v1/nodes/3/weight?percent=70000, GET /v1/status?timeout_ms=soon, GET /v1/watch?key=a&prefix=a,
            GET /v1/watch?key=, PUT /v1/kv/a?keep_lease=true&lease=1, POST /v1/locks/a?lease=1&shared=true&count=2
        400 invalid-lock-count: POST /v1/locks/a?lease=1&count=0
        400 bad-encoding: GET /v1/kv/%ff
    ";
    let mut expected = (0, String::new());
    for case in cases
        .split([',', '\n'])
        .map(str::trim)
        .filter(|case| !case.is_empty())
    {
        let target = match case.split_once(": ") {
            Some((refusal, target)) => {
                let (status, code) = refusal.split_once(' ').unwrap();
                expected = (status.parse().unwrap(), code.to_owned());
                target
            }
            None => case,
        };
        assert_eq!(found(target).err(), Some(expected.clone()), "{target}");
    }
}

/// Path with `argument` in place of its parameter.
fn filled(path: &str, argument: &str) -> String {
    match split(path) {
        Some((before, _, after)) => format!("{before}{argument}{after}"),
        None => path.to_owned(),
    }
}

#[test]
fn every_operation_is_served_by_its_own_route_with_its_permission() {
    for route in routes() {
        let method = route.method;
        let path = filled(route.path, "7");
        let is_match = |other: &&Route| other.method == method && other.argument(&path).is_some();
        assert_eq!(routes().filter(is_match).count(), 1, "{method} {path}");
        let query = match (method, path.as_str()) {
            ("POST", "/v1/features/7") => "level=3",
            ("POST", "/v1/states/7") => "skip=3",
            ("PUT", "/v1/nodes/7/weight") => "percent=50",
            ("POST", "/v1/unclean-elections") => "topic=a&partition=0&node=1&reason=fire",
            ("GET", "/v1/positions") => "topic=a&partition=0",
            ("GET", "/v1/records/7") => "partition=0",
            ("DELETE", "/v1/records/7") => "partition=0&before=1",
            ("POST", "/v1/groups/7") => "to=earliest",
            ("DELETE", "/v1/group-members/7" | "/v1/consumers/7") => "member=a",
            ("GET", "/v1/changes") => "from_revision=1",
            ("DELETE", "/v1/kv") => "prefix=a",
            ("POST" | "DELETE", "/v1/locks/7" | "/v1/elections/7") => "lease=1",
            _ => "",
        };
        let needs = found(&format!("{method} {path}?timeout_ms=500&{query}")).map(|rules| rules.needs);
        assert_eq!(needs, Ok(route.permission), "{method} {path}");
        assert!(method == "GET" || route.permission.acts(), "{method} {path}");
    }
}

#[test]
fn every_parameter_of_a_path_is_a_required_field() {
    for route in routes() {
        let fields = route.fields().parameters;
        let is_field = |name| fields.iter().any(|field| field.name == name && field.is_required);
        assert!(route.argument_name().is_none_or(is_field), "{}", route.name);
    }
}

#[test]
fn the_server_reads_a_request_as_the_client_has_written_it() {
    let options = ChangeOptions {
        plan: true,
        force: Some("sold & gone+50 %é".into()),
        wait_ms: Some(5_000),
    };
    let plan = PlanQuery {
        exclude: vec![3, 4],
        pin: vec!["a".into(), "b/3".into()],
        ..PlanQuery::default()
    };
    let moved = PlanQuery {
        r#move: Some("a/3".into()),
        from: Some(1),
        to: Some(4),
        ..PlanQuery::default()
    };
    let key = ops::GetKey {
        key: "a/b c?%".into(),
        ..ops::GetKey::default()
    }
    .encode();
    for (method, target, expected) in [
        (
            "POST",
            ops::AddMember {
                id: 4,
                role: Some(MemberRole::Observer),
                options,
            }
            .encode()
            .target,
            "/v1/members/4?role=observer&plan=true&force=sold%20%26%20gone%2B50%20%25%C3%A9&wait_ms=5000",
        ),
        (
            "GET",
            ops::PlanRebalance { plan }.encode().target,
            "/v1/rebalance/plan?exclude=3,4&pin=a,b/3",
        ),
        (
            "POST",
            ops::StartRebalance { plan: moved }.encode().target,
            "/v1/rebalance?move=a/3&from=1&to=4",
        ),
        ("GET", key.target.clone(), "/v1/kv/a%2Fb%20c%3F%25"),
        ("GET", ops::Topics::default().encode().target, "/v1/topics"),
    ] {
        assert_eq!(target, expected);
        assert_eq!(found(&format!("{method} {target}")).err(), None, "{target}");
    }
    assert_eq!(
        found(&format!("GET {}", key.target)).ok().unwrap().keys,
        "a/b c?%"
    );
}

#[test]
fn the_query_cannot_replace_the_parameter_of_the_path() {
    assert_eq!(
        found("GET /v1/kv/a?key=b").err(),
        Some((400, "bad-parameter".to_owned()))
    );
}

#[test]
fn a_watch_takes_no_parameter_of_a_page() {
    let headers = HeaderMap::from_iter([(hyper::header::ACCEPT, "text/event-stream".parse().unwrap())]);
    let follows = |target: &str| {
        let found = find(&Method::GET, &target.parse().unwrap(), &headers);
        found.ok().map(|found| found.rules.follows)
    };
    assert_eq!(follows("/v1/topics/orders"), Some(true));
    assert_eq!(follows("/v1/topics/orders?limit=1"), None);
    assert_eq!(follows("/v1/topics?limit=1"), Some(false));
}

#[test]
fn the_manual_gets_a_row_for_every_operation() {
    let manual = reference::routes_markdown();
    let rows = manual.lines().filter(|line| line.starts_with("| `"));
    assert_eq!(rows.count(), routes().count());
    assert!(manual.contains("| `POST /v1/features/{name}` |"), "{manual}");
}

#[test]
fn the_openapi_document_has_the_fields_of_requests_and_bodies() {
    use serde_json::{Value, json};
    // A failure names an endpoint whose body has a form that `schema.rs` cannot describe.
    let document: Value = serde_json::from_slice(&openapi::document().unwrap()).unwrap();
    let parameters = |path: &str, method: &str| {
        let list = document["paths"][path][method]["parameters"].as_array().unwrap();
        let (founding, list) = list.split_last().unwrap();
        assert_eq!(founding["name"], "Rivven-Founding");
        let named = list.iter().map(|one| {
            let mark = if one["required"] == true { "!" } else { "" };
            format!("{}{mark}", one["name"].as_str().unwrap())
        });
        named.collect::<Vec<_>>().join(" ")
    };
    assert_eq!(
        parameters("/v1/locks/{name}", "post"),
        "name! lease! wait_ms stay shared count timeout_ms"
    );
    assert_eq!(parameters("/v1/kv", "delete"), "prefix! session seq timeout_ms");
    assert_eq!(
        parameters("/v1/unclean-elections", "post"),
        "reason! partition! node! topic! timeout_ms"
    );
    let topic = "/components/schemas/CreateTopicBody";
    let finding = "/components/schemas/HealthFinding";
    for (parent, pointer, expected) in [
        (
            "/paths/~1v1~1nodes~1{id}~1weight/put",
            "/parameters/1/schema/maximum",
            json!(65_535),
        ),
        (topic, "/required", json!(["name", "partitions"])),
        (topic, "/additionalProperties", json!(false)),
        (
            topic,
            "/properties/replication_factor/anyOf/1/type",
            json!("null"),
        ),
        (finding, "/additionalProperties", json!(true)),
        (
            finding,
            "/properties/effects/items/$ref",
            json!(format!("#{finding}")),
        ),
        (
            finding,
            "/properties/state/enum",
            json!(["healthy", "degraded", "unhealthy"]),
        ),
    ] {
        assert_eq!(
            document.pointer(&format!("{parent}{pointer}")),
            Some(&expected),
            "{pointer}"
        );
    }
}

#[test]
fn every_operation_has_a_summary_of_its_own() {
    let document: serde_json::Value = serde_json::from_slice(&openapi::document().unwrap()).unwrap();
    let paths = document["paths"].as_object().unwrap();
    let mut seen = BTreeSet::new();
    for operation in paths.values().flat_map(|path| path.as_object().unwrap().values()) {
        let [summary, name] = ["summary", "operationId"].map(|field| operation[field].as_str().unwrap());
        assert!(summary.split(' ').count() > name.split('_').count(), "{name}");
        assert!(seen.insert(summary), "{name}");
    }
    assert_eq!(seen.len(), routes().count());
}

#[test]
fn the_openapi_document_has_the_settings_of_topics() {
    let document: serde_json::Value = serde_json::from_slice(&openapi::document().unwrap()).unwrap();
    for body in ["TopicBody", "AssignmentsBody"] {
        let settings = &document["components"]["schemas"][body]["properties"]["settings"];
        assert_eq!(settings["additionalProperties"]["type"], "string", "{body}");
    }
}

/// Calls `check` with every object in `value`, and with its JSON pointer.
fn each_object(value: &serde_json::Value, at: &str, check: &mut impl FnMut(&serde_json::Value, &str)) {
    if let Some(fields) = value.as_object() {
        check(value, at);
        for (name, field) in fields {
            each_object(field, &format!("{at}/{name}"), check);
        }
    }
    for (index, item) in value.as_array().into_iter().flatten().enumerate() {
        each_object(item, &format!("{at}/{index}"), check);
    }
}

#[test]
fn every_integer_has_a_standard_format_that_holds_its_maximum() {
    let document = serde_json::from_slice(&openapi::document().unwrap()).unwrap();
    let mut formats = BTreeSet::new();
    each_object(&document, "", &mut |schema, at| {
        if schema["type"] != "integer" {
            return;
        }
        let format = schema["format"].as_str().unwrap_or_default();
        let maximum = schema.get("maximum").map(serde_json::Value::as_i64);
        let fits = match format {
            "int32" => maximum
                .flatten()
                .is_some_and(|maximum| i32::try_from(maximum).is_ok()),
            "int64" => maximum != Some(None),
            _ => false,
        };
        assert!(fits, "{at}: {schema}");
        formats.insert(format.to_owned());
    });
    assert_eq!(Vec::from_iter(formats), ["int32", "int64"]);
}

#[test]
fn every_alternative_and_every_item_has_a_type() {
    let document = serde_json::from_slice(&openapi::document().unwrap()).unwrap();
    let mut checked = 0;
    each_object(&document, "", &mut |schema, at| {
        let alternatives = schema["anyOf"].as_array().into_iter().flatten();
        let items = schema.get("items").filter(|_| schema["type"] == "array");
        for part in alternatives.chain(items) {
            assert!(
                part["type"].is_string() || part["$ref"].is_string(),
                "{at}: {schema}"
            );
            checked += 1;
        }
    });
    assert!(checked > 100, "{checked}");
}

#[cfg(feature = "streams")]
#[test]
fn the_time_that_a_producer_chooses_is_not_limited_to_int64() {
    let document: serde_json::Value = serde_json::from_slice(&openapi::document().unwrap()).unwrap();
    let fields = &document["components"]["schemas"]["RecordBody"]["properties"];
    assert_eq!(fields["time_ms"]["anyOf"][0]["format"], "int64");
    let chosen = fields["producer_time_ms"].as_object().unwrap();
    assert_eq!(Vec::from_iter(chosen.keys()), ["description"]);
}

#[test]
fn every_operation_has_one_of_the_declared_tags() {
    let document: serde_json::Value = serde_json::from_slice(&openapi::document().unwrap()).unwrap();
    let paths = document["paths"].as_object().unwrap();
    let mut used = BTreeSet::new();
    for operation in paths.values().flat_map(|path| path.as_object().unwrap().values()) {
        // With two tags, a generator would write the operation twice.
        let tags = operation["tags"].as_array().unwrap();
        assert_eq!(tags.len(), 1, "{}", operation["operationId"]);
        used.insert(tags[0].as_str().unwrap());
    }
    let declared = document["tags"].as_array().unwrap().iter();
    let declared: BTreeSet<_> = declared.map(|tag| tag["name"].as_str().unwrap()).collect();
    assert_eq!(used, declared);
    assert_eq!(paths["/v1/locks/{name}"]["post"]["tags"][0], "locks");
}

#[test]
fn generated_clients_keep_their_types() {
    let document: serde_json::Value = serde_json::from_slice(&openapi::document().unwrap()).unwrap();
    let schemas = &document["components"]["schemas"];
    assert!(schemas["HealthProblem"].is_object());
    let required = schemas["MembershipMemberBody"]["required"].as_array().unwrap();
    assert!(required.iter().all(|field| field != "priority"));
}
