//! Tests of backups over HTTP. `rivven-node` tests that stalled ones do not disturb the node.

use hyper::{Method, Request, StatusCode, header};
use rivven_admin::internal::{RefoundingsBody, SNAPSHOT_CHECKSUM_HEADER, SNAPSHOT_INDEX_HEADER};
use rivven_cluster::offline::{Signer, verify_backup};

use super::Api;

pub(crate) async fn backups(api: &Api) {
    let anonymous = Request::get("/v1/snapshot").header(header::HOST, "127.0.0.1:9640");
    let refused = api.send(anonymous.body(Default::default()).unwrap()).await;
    assert_eq!(refused.status, StatusCode::UNAUTHORIZED);

    let answer = api.ask(Method::GET, "/v1/snapshot", "").await;
    assert_eq!(answer.status, StatusCode::OK);
    let text = |name: &str| answer.headers[name].to_str().unwrap().to_owned();
    assert_eq!(
        text(header::CONTENT_LENGTH.as_str()),
        answer.body.len().to_string()
    );
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), &answer.body).unwrap();
    let report = verify_backup(file.path(), Signer::Any).unwrap();
    assert_eq!(text(SNAPSHOT_CHECKSUM_HEADER), format!("{:08x}", report.crc32c));
    assert_eq!(text(SNAPSHOT_INDEX_HEADER), report.last.index.to_string());
    assert_eq!(report.cluster.to_string(), api.cluster.status().cluster_id);

    let stale = api.ask(Method::GET, "/v1/snapshot?consistency=stale", "").await;
    std::fs::write(file.path(), &stale.body).unwrap();
    assert!(verify_backup(file.path(), Signer::Any).unwrap().last.index >= report.last.index);

    let none: RefoundingsBody = api.get("/v1/refoundings").await;
    assert_eq!(none.refoundings, []);
    api.refuses("POST /v1/snapshot", "", 405, "method-not-allowed")
        .await;
}
