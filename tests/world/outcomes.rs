//! Counts the executions of a request, and compares them with the outcome of its call.
#![allow(
    clippy::unwrap_used,
    reason = "written like a program of a user, which fails by panicking"
)]

use std::{
    future::pending,
    sync::{Arc, Mutex},
    time::Duration,
};

use rivven_cluster::{
    Cluster, Outcome,
    identity::Roles,
    transport::{CallCtx, Method, methods},
};
use rivven_sim::{World, run};
use tokio::time::sleep;

methods! {
    Once = 0x8000, "test.once", Client, 0 => 0, () => (), Roles::ANY;
    Again = 0x8001, "test.again", Client, 0 => 0, () => (), Roles::ANY, {
        const IS_IDEMPOTENT: bool = true;
    };
}

/// Number of executions and the result of a call whose first node dies before it answers.
async fn call_dying_node<M: Method<Request = (), Response = ()>>(
    world: World,
) -> (usize, Result<(), Outcome>) {
    let hosts = world.cluster(3, |node| Cluster::start(node.config())).await;
    let executions = Arc::new(Mutex::new(Vec::new()));
    for host in &hosts {
        let id = host.id();
        let executions = Arc::clone(&executions);
        host.cluster()
            .unwrap()
            .router()
            .register::<M, _, _>(move |_, ()| {
                let mut executions = executions.lock().unwrap();
                executions.push(id);
                let is_first = executions.len() == 1;
                async move { if is_first { pending().await } else { Ok(()) } }
            });
    }
    let client = world.client().await;
    let kill = async {
        sleep(Duration::from_secs(1)).await;
        let first = *executions.lock().unwrap().first().unwrap();
        hosts.iter().find(|host| host.id() == first).unwrap().kill().await;
    };
    let call = client.call_any::<M>(&(), CallCtx::timeout(Duration::from_secs(60)));
    let (result, ()) = tokio::join!(call, kill);
    let count = executions.lock().unwrap().len();
    (count, result.map_err(|error| error.outcome()))
}

#[test]
fn only_an_idempotent_request_is_repeated_after_its_node_has_died() {
    run(0, async |world| {
        assert_eq!(call_dying_node::<Once>(world).await, (1, Err(Outcome::Unknown)));
    });
    run(0, async |world| {
        assert_eq!(call_dying_node::<Again>(world).await, (2, Ok(())));
    });
}
