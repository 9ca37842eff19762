//! Tests of the HTTP protocol: conditional requests, HEAD, methods, challenges, and resumed event streams.

use http_body_util::{BodyExt as _, Full};
use hyper::{
    HeaderMap, Method, Request, StatusCode,
    header::{
        ACCEPT, ALLOW, AUTHORIZATION, CONTENT_LENGTH, CONTENT_RANGE, CONTENT_TYPE, ETAG, HOST, HeaderName,
        IF_MATCH, IF_NONE_MATCH, VARY, WWW_AUTHENTICATE,
    },
};
use rivven_admin::internal::{ErrorBody, MAX_WATCHES};

use super::{Answer, Api, frame, revision};

/// Sends a request with one additional header.
async fn ask_if(api: &Api, method: Method, path: &str, header: (HeaderName, &str)) -> Answer {
    let request = Request::builder()
        .method(method)
        .uri(path)
        .header(HOST, "127.0.0.1:9640")
        .header(AUTHORIZATION, format!("bearer {}", api.token.reveal()))
        .header(header.0, header.1);
    api.send(request.body(Full::new("v".into())).unwrap()).await
}

fn tag(headers: &HeaderMap) -> String {
    headers[ETAG].to_str().unwrap().to_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn answers_name_the_founding_and_requests_can_expect_one() {
    let api = Api::start(None).await;
    let name = HeaderName::from_static("rivven-founding");
    let missing = api.ask(Method::GET, "/v1/kv/a", "").await;
    let own = missing.headers[&name].to_str().unwrap();
    let other = "00000000-0000-4000-8000-000000000000";
    for (method, path, expected, status) in [
        (Method::PUT, "/v1/kv/a", other, 409),
        (Method::GET, "/v1/kv/a", own, 404),
        (Method::GET, "/v1/watch?from_revision=1", other, 409),
        (Method::PUT, "/v1/kv/a", "yesterday", 400),
        (Method::PUT, "/v1/kv/a", own, 200),
    ] {
        let answer = ask_if(&api, method, path, (name.clone(), expected)).await;
        assert_eq!(answer.status.as_u16(), status, "{path}, {expected}");
        assert_eq!(answer.headers[&name], own);
    }
}

pub(crate) async fn ranges_and_media_types(api: &Api) {
    let fragment = ask_if(
        api,
        Method::PUT,
        "/v1/kv/fragment",
        (CONTENT_RANGE, "bytes 3-3/9"),
    )
    .await;
    assert_eq!(fragment.status, StatusCode::BAD_REQUEST);
    let read = api.ask(Method::GET, "/v1/kv/fragment", "").await;
    assert_eq!(read.status, StatusCode::NOT_FOUND);

    let events = "text/event-stream";
    let json = "application/json";
    for (accept, expected) in [
        ("*/*", json),
        ("text/event-stream;q=0", json),
        ("text/event-stream; Q=0.5, application/json", json),
        ("text/event-stream-x", json),
        ("application/json;q=0.1, Text/Event-Stream;q=0.2", events),
        ("text/event-stream, */*", events),
    ] {
        for path in ["/v1/status", "/v1/assignments", "/v1/elections/e"] {
            let headers = ask_if(api, Method::HEAD, path, (ACCEPT, accept)).await.headers;
            assert_eq!(
                [&headers[CONTENT_TYPE], &headers[VARY]],
                [expected, "accept"],
                "{path}: {accept}"
            );
        }
    }
}

pub(crate) async fn conditions(api: &Api) {
    let path = "/v1/kv/conditions";
    let check = async |method: Method, header: HeaderName, value: &str, status: u16| {
        let answer = ask_if(api, method.clone(), path, (header.clone(), value)).await;
        let text = String::from_utf8_lossy(&answer.body).into_owned();
        assert_eq!(
            answer.status.as_u16(),
            status,
            "{method} {header}: {value}: {text}"
        );
        answer
    };
    let any = "*";
    check(Method::PUT, IF_MATCH, any, 412).await;
    check(Method::DELETE, IF_MATCH, any, 412).await;
    let first = check(Method::PUT, IF_NONE_MATCH, any, 200).await;
    check(Method::PUT, IF_NONE_MATCH, any, 412).await;
    let old = tag(&first.headers);
    let second = check(Method::PUT, IF_MATCH, &old, 200).await;
    let now = tag(&second.headers);
    check(Method::PUT, IF_MATCH, &old, 412).await;
    check(Method::DELETE, IF_NONE_MATCH, &now, 412).await;

    check(Method::GET, IF_NONE_MATCH, &old, 200).await;
    check(Method::GET, IF_MATCH, &old, 412).await;
    check(Method::GET, IF_MATCH, &now, 200).await;
    let same = check(Method::GET, IF_NONE_MATCH, &format!("{old}, W/{now}"), 304).await;
    assert!(same.body.is_empty() && tag(&same.headers) == now);
    check(Method::HEAD, IF_NONE_MATCH, any, 304).await;

    // A list of tags matches if one of them does, in any position.
    let third = check(Method::PUT, IF_MATCH, &format!("{old}, {now}"), 200).await;
    let now = tag(&third.headers);
    check(Method::PUT, IF_NONE_MATCH, &old, 200).await;
    check(Method::PUT, IF_MATCH, any, 200).await;
    check(Method::PUT, IF_MATCH, "7", 400).await;
    check(Method::DELETE, IF_NONE_MATCH, &now, 200).await;
    check(Method::GET, IF_NONE_MATCH, &now, 404).await;

    // The partition map has a version too, which changes with each of its entries.
    for path in ["/v1/assignments", "/v1/topics", "/v1/nodes", "/v1/kv?prefix=p/"] {
        let whole = api.ask(Method::GET, path, "").await;
        let same = ask_if(api, Method::GET, path, (IF_NONE_MATCH, &tag(&whole.headers))).await;
        assert_eq!(same.status, StatusCode::NOT_MODIFIED, "{path}");
        let other = ask_if(api, Method::GET, path, (IF_NONE_MATCH, r#"W/"1""#)).await;
        assert_eq!(other.body, whole.body, "{path}");
    }
    let topic = ask_if(api, Method::DELETE, "/v1/topics/none", (IF_MATCH, r#""7""#)).await;
    assert_eq!(topic.status, StatusCode::PRECONDITION_FAILED);
}

pub(crate) async fn heads(api: &Api) {
    revision(&api.ask(Method::PUT, "/v1/kv/head", "five!").await);
    for path in ["/v1/kv/head", "/v1/topics", "/livez", "/v1/kv/none"] {
        let whole = api.ask(Method::GET, path, "").await;
        let head = api.ask(Method::HEAD, path, "").await;
        assert_eq!((head.status, head.body.len()), (whole.status, 0), "{path}");
        assert_eq!(
            head.headers[CONTENT_LENGTH],
            whole.body.len().to_string(),
            "{path}"
        );
        assert_eq!(head.headers.get(ETAG), whole.headers.get(ETAG), "{path}");
    }
    let refused = api.ask(Method::OPTIONS, "/v1/kv/head", "").await;
    assert_eq!(refused.headers[ALLOW], "GET, HEAD, PUT, DELETE");
    let anonymous = Request::put("/v1/kv/head").header(HOST, "localhost");
    let refused = api.send(anonymous.body(Full::default()).unwrap()).await;
    assert_eq!(refused.status, StatusCode::UNAUTHORIZED);
    assert!(
        refused.headers[WWW_AUTHENTICATE]
            .to_str()
            .unwrap()
            .starts_with("Bearer ")
    );
}

#[tokio::test]
async fn a_watch_goes_on_after_the_last_event_or_says_that_it_cannot() {
    let api = Api::start(None).await;
    let first = revision(&api.ask(Method::PUT, "/v1/kv/w/1", "v").await);
    let second = revision(&api.ask(Method::PUT, "/v1/kv/w/1", "w").await);
    let watch = async |path: &str, id: &str| {
        let request = Request::get(path).header(HOST, "localhost");
        let request = request.header("last-event-id", id);
        let answer = api
            .service
            .handle(request.body(Full::<hyper::body::Bytes>::default()).unwrap());
        let (head, mut body) = answer.await.into_parts();
        assert_eq!(head.status, StatusCode::OK);
        let event = frame(&mut body).await;
        (event, body)
    };
    // A browser reconnects with the URL that it started with.
    let path = format!("/v1/watch?prefix=w/&from_revision={first}");
    let (event, _) = watch(&path, &first.to_string()).await;
    assert!(
        event.starts_with(&format!("event: changes\nid: {second}\n")),
        "{event}"
    );
    let (event, _) = watch("/v1/watch?prefix=w/", "").await;
    assert!(event.starts_with("event: snapshot\n"), "{event}");

    // The last seen revision belongs to another cluster, or is compacted. The empty id makes a browser start again.
    api.cluster.kv().compact(second).await.unwrap();
    for (id, code) in [("999999", "future-revision"), ("0", "compacted")] {
        let (event, mut body) = watch("/v1/watch", id).await;
        assert!(
            event.starts_with("event: end\nid: \ndata: {") && event.contains(code),
            "{event}"
        );
        assert!(body.frame().await.is_none());
    }
    let request = Request::get("/v1/watch").header(HOST, "localhost");
    let request = request.header("last-event-id", "yesterday");
    let refused = api.send(request.body(Full::default()).unwrap()).await;
    assert_eq!(refused.status, StatusCode::BAD_REQUEST);
}

/// Opens watches beside `running` ones until the node refuses. The limit depends on that of open files.
pub(crate) async fn the_limit_of_watches_is_named(api: &Api, running: usize) {
    let mut held = Vec::new();
    let refusal = loop {
        let request = Request::get("/v1/watch").header(HOST, "localhost");
        let request = request.body(Full::new(hyper::body::Bytes::new())).unwrap();
        let response = api.service.handle(request).await;
        if response.status() == StatusCode::SERVICE_UNAVAILABLE {
            break response.into_body().collect().await.unwrap().to_bytes();
        }
        held.push(response);
        assert!(running + held.len() <= MAX_WATCHES);
    };
    let error: ErrorBody = serde_json::from_slice(&refusal).unwrap();
    let limit = format!("serves {} watches", running + held.len());
    assert!(
        error.code == "too-many-watches" && error.message.contains(&limit),
        "{error:?}"
    );
}
