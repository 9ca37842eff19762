//! Requests without a quorum end at their time limit.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::operator::healthy_cluster;

#[tokio::test(start_paused = true)]
async fn requests_about_sessions_keep_the_timeout_of_their_handle() {
    let mut rig = healthy_cluster(3).await;
    let ttl = Duration::from_secs(60);
    let session = rig.node(1).kv().open_session(ttl).await.unwrap();
    rig.kill(2).await;
    rig.kill(3).await;
    sleep(Duration::from_secs(5)).await;
    for timeout in [2, 20].map(Duration::from_secs) {
        let kv = rig.node(1).kv().with_timeout(timeout);
        let began = Instant::now();
        for error in [
            kv.open_session(ttl).await.unwrap_err(),
            kv.renew_session(session).await.unwrap_err(),
            kv.close_session(session).await.unwrap_err(),
        ] {
            assert!(
                error.to_string().contains(&format!("after {timeout:?}")),
                "{error}"
            );
        }
        assert!(began.elapsed().abs_diff(3 * timeout) < Duration::from_secs(1));
    }
}
