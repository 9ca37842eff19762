//! `rivven-node run`: runs one node from its configuration to a clean shutdown.

pub(crate) mod config;
pub(crate) mod dev;
mod first_certificate;
#[cfg(all(target_os = "linux", target_env = "gnu"))]
mod glibc;
pub(crate) mod log;
mod loopback;
#[cfg(unix)]
mod open_files;
mod reload;
mod restart;

use std::{path::Path, time::Duration};

use futures_util::future::BoxFuture;
use rivven_admin::{
    AdminOptions, AdminService, AdminToken, HealthService, MetricsRecorder, Startup, bind_health,
};
use rivven_cluster::{AnonymousAccess, Cluster, ClusterConfig};
use rivven_transport::{
    Lifecycle, TaskGroup,
    identity::{CLUSTER_DNS_NAME, dns_name},
};
use rivven_types::codes;
use tokio::{
    net::TcpListener,
    runtime::Handle,
    sync::{oneshot, watch},
    task::JoinSet,
};
use tracing::{error, info, warn};

use self::{
    reload::Reload,
    restart::{Ending, RestoreWatch},
};
use super::{
    args::{RunArgs, host::HostNode},
    data_dir::staged,
    failure::{Failure, unusable_token},
    home::pending::PendingJoin,
    output::{Output, joined},
    runtime::block_on,
};
use crate::{
    app::{App, Fault, Setup},
    harness::token_path,
    signal::{Hangup, Stop},
    supervisor::Supervisor,
};

/// Interval of the liveness checks.
const LIVENESS_PERIOD: Duration = Duration::from_secs(1);

/// Time that the servers get to end. They close their connections earlier by themselves.
const SERVER_GRACE: Duration = Duration::from_secs(60);

/// Node that is ready to start.
struct Prepared {
    /// Effective settings.
    config: ClusterConfig,
    app: App,
    /// `None` in a process that has a recorder of its own.
    metrics: Option<MetricsRecorder>,
}

pub(crate) fn run(args: &RunArgs, setup: Setup<'_>, out: &mut Output) -> Result<(), Failure> {
    let setup: Setup<'_> = if args.bare { Box::new(|_| Ok(())) } else { setup };
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    let arenas = glibc::limit_arenas();
    let ending = block_on(async {
        let mut stop = Stop::listen()?;
        let hangup = Hangup::listen()?;
        let (loaded, sections) = config::load_with_sections(args)?;
        if args.print_config {
            config::show(&App::build(&loaded, sections, setup)?, out);
            return Ok(Ending::Stopped);
        }
        let replace_filter = log::start(args.log_format, loaded.log.as_deref())?;
        #[cfg(all(target_os = "linux", target_env = "gnu"))]
        if let Err(error) = arenas {
            warn!(%error, "threads may use up RLIMIT_AS; start the node with MALLOC_ARENA_MAX=2");
        }
        // The program takes its metric handles in its setup, and libraries take theirs when they start.
        let metrics = MetricsRecorder::install().ok();
        let mut config = loaded.clone();
        // Holds the data of `--dev`, which is deleted once the node has stopped.
        let _temporary = if args.dev {
            dev::prepare(&mut config)?
        } else {
            None
        };
        let app = App::build(&config, sections.clone(), setup)?;
        if args.end_with_stdin {
            stop.watch_stdin()?;
        }
        #[cfg(unix)]
        open_files::raise_limit();
        let reload = Reload::new(hangup, args.clone(), loaded, sections, replace_filter);
        let config = config.effective();
        let prepared = Prepared { config, app, metrics };
        Box::pin(serve(prepared, stop, reload, &Lifecycle::default())).await
    })?;
    match ending {
        Ending::Stopped => Ok(()),
        Ending::Restored => Err(restart::again()),
    }
}

/// Runs the node until it is to stop or has failed. The program's own loops and tasks report their failure to `own`.
async fn serve(node: Prepared, mut stop: Stop, reload: Reload, own: &Lifecycle) -> Result<Ending, Failure> {
    let Prepared { config, app, metrics } = node;
    // Ports are bound before anything is written, so that a port in use leaves no files behind.
    let needs_tls = !config.admin.address.ip().is_loopback() && !config.admin.insecure;
    let admin = bind_health(config.admin.address).await?;
    let health = bind_health(config.admin.health_address).await?;
    let local_admin = loopback::bind_beside(&admin).await;
    let addresses = (address(&admin), address(&health));
    let data_dir = config.data_dir.clone().unwrap_or_default();
    staged::take_over(&data_dir)?;
    let token_file = std::path::absolute(token_path(&data_dir))?;
    let mut activity = format!("it opens and checks the data in {}", data_dir.display());
    if app.has_slow_values() {
        activity.insert_str(0, "its program creates shared values, and then ");
    }
    let pending = PendingJoin::load(&config.tls_dir.clone().unwrap_or_default())?;
    if let Some(pending) = &pending {
        let issuers = joined(pending.token.addresses(), ", ");
        activity = format!("it waits for its certificate from {issuers}, and then {activity}");
    }
    let anonymous = config.admin.anonymous;
    let open_metrics = metrics.clone().filter(|_| anonymous != AnonymousAccess::Health);
    let startup = Startup::new(activity, open_metrics);
    let (stopping, stopped) = watch::channel(false);
    let until_stopped = |mut stopped: watch::Receiver<bool>| async move {
        // An error means that the sender was dropped, which also stops the servers.
        let _ = stopped.wait_for(|stopped| *stopped).await;
    };
    let servers = TaskGroup::current().supervised_by(own);
    for (name, listener) in [("admin-port", Some(admin)), ("local-admin-port", local_admin)] {
        let Some(listener) = listener else { continue };
        let until = until_stopped(stopped.clone());
        if needs_tls {
            servers.spawn_loop(name, startup.clone().serve_admin_tls(listener, until));
        } else {
            servers.spawn_loop(name, startup.clone().serve_admin(listener, until));
        }
    }
    servers.spawn_loop(
        "health-port",
        startup.clone().serve_health(health, until_stopped(stopped)),
    );
    servers
        .sibling()
        .spawn_loop("reload", reload.run(startup.clone(), token_file.clone()));

    tokio::select! {
        biased;
        obtained = Box::pin(first_certificate::obtain(config.node_id, pending)) => obtained?,
        _ = stop.requested() => return Ok(Ending::Stopped),
    }
    let Some(cluster) = start(app.launch(config.clone(), Some(own.clone())), &mut stop).await? else {
        return Ok(Ending::Stopped);
    };
    if let Err(error) = HostNode::new(&config, cluster.local_addr()).write(&token_file) {
        warn!(%error, "host.json was not written, so commands such as `kv` need a certificate on this machine");
    }
    let options = AdminOptions {
        token: token(&token_file)?,
        host_names: config
            .advertise_address
            .iter()
            .map(|addr| addr.host().to_owned())
            .chain([dns_name(config.node_id), CLUSTER_DNS_NAME.to_owned()])
            .collect(),
        metrics: metrics.clone(),
    };
    let api = AdminService::new(cluster.clone(), options)
        .with_token_file(token_file)
        .with_remote_operators();
    let scraped = HealthService::new(cluster.clone()).with_access_of(&api);
    startup.finish(
        api,
        match metrics {
            Some(metrics) => scraped.with_metrics(metrics),
            None => scraped,
        },
    );
    info!(
        node_id = config.node_id,
        admin = addresses.0,
        health = addresses.1,
        version = rivven_types::VERSION,
        "node started"
    );
    let mut supervisor = Supervisor::from_env();
    supervisor.started(&cluster);
    let result = wait_for_stop(&cluster, own, &mut stop, &mut supervisor, &data_dir).await;
    if !matches!(result, Ok(Ending::Restored)) {
        supervisor.stopping();
    }
    // The API serves until the node has handed over its work, so that pending requests are answered.
    shut_down(&cluster, &mut stop).await;
    stopping.send_replace(true);
    servers.join(SERVER_GRACE).await;
    info!("node stopped");
    result
}

/// Starts the node; `None` if a request to stop comes first.
///
/// Runs on a thread of its own: checking a large log blocks, and signals and health probes must be answered
/// meanwhile.
async fn start(
    launch: BoxFuture<'static, Result<Cluster, Fault>>,
    stop: &mut Stop,
) -> Result<Option<Cluster>, Failure> {
    let (unwanted, mut stopped) = oneshot::channel::<()>();
    let runtime = Handle::current();
    let mut starting = JoinSet::new();
    starting.spawn_blocking(move || {
        runtime.block_on(async {
            tokio::select! {
                biased;
                _ = &mut stopped => None,
                started = launch => Some(started),
            }
        })
    });
    tokio::select! {
        biased;
        cause = stop.requested() => {
            info!(cause, "stopped during the start");
            drop(unwanted);
            Ok(None)
        }
        started = starting.join_next() => match started {
            Some(Ok(Some(started))) => Ok(Some(started.inspect(|cluster| cluster.return_memory(trim_allocator))?)),
            Some(Err(panic)) => Err(Failure::new(codes::NODE_FAILED, panic)),
            Some(Ok(None)) | None => Ok(None),
        },
    }
}

/// Makes the allocator of glibc release its free pages, for [`Cluster::return_memory`]. That of musl does so by itself.
pub fn trim_allocator() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    glibc::trim();
}

/// Waits for a request to stop, for a restore, for a failed liveness check, or for the failure of one of the program's `own` tasks.
async fn wait_for_stop(
    cluster: &Cluster,
    own: &Lifecycle,
    stop: &mut Stop,
    supervisor: &mut Supervisor,
    data_dir: &Path,
) -> Result<Ending, Failure> {
    let node = cluster.lifecycle();
    let mut restore = RestoreWatch::new(data_dir);
    let cause = loop {
        tokio::select! {
            biased;
            failure = node.failed() => break failure.to_string(),
            failure = own.failed() => break failure.to_string(),
            cause = stop.requested() => {
                info!(cause, "stopping");
                return Ok(Ending::Stopped);
            }
            () = tokio::time::sleep(LIVENESS_PERIOD) => {}
        }
        if let Some(check) = cluster.liveness().into_iter().find(|check| !check.ok) {
            break format!("{} ({})", check.detail, check.name);
        }
        supervisor.alive(cluster);
        if restore.poll() {
            info!("restarting with a restored backup");
            return Ok(Ending::Restored);
        }
    };
    error!(cause, "the node has failed");
    let cause = format!("the node has failed: {cause}");
    let remedy = "correct the cause and start it again";
    Err(Failure::new(codes::NODE_FAILED, cause).with_remedy(remedy))
}

/// Hands over the work of the node and stops it. A second request to stop skips the rest of the handover.
async fn shut_down(cluster: &Cluster, stop: &mut Stop) {
    tokio::select! {
        biased;
        report = cluster.shutdown() => info!(?report, "handed over"),
        cause = stop.requested() => warn!(cause, "second request to stop: stopping without handing over"),
    }
}

/// Loads the admin token of the node, or creates it on the first start.
fn token(path: &Path) -> Result<AdminToken, Failure> {
    let fresh =
        AdminToken::from_random(rivven_transport::random_bytes().map_err(|error| Failure::of(&error))?);
    AdminToken::load_or_create(path, fresh)
        .map_err(|error| unusable_token(path, error, "check its owner and mode"))
}

fn address(listener: &TcpListener) -> String {
    listener
        .local_addr()
        .map_or_else(|error| error.to_string(), |address| address.to_string())
}

#[cfg(test)]
mod tests {
    use rivven_cluster::configuration::Sections;

    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_panic_in_a_loop_of_the_program_ends_it_with_the_cause() {
        for name in ["admin-port", "health-port", "reload"] {
            let dir = tempfile::tempdir().unwrap();
            let mut config = ClusterConfig::dev_cluster(dir.path(), 1).unwrap().remove(0);
            config.admin.address.set_port(0);
            config.admin.health_address.set_port(0);
            let hangup = Hangup::listen().unwrap();
            let sections = Sections::default();
            let app = App::build(&config, sections.clone(), Box::new(|_| Ok(()))).unwrap();
            let reload = Reload::new(
                hangup,
                RunArgs::default(),
                config.clone(),
                sections,
                Box::new(|_| Ok(())),
            );
            let node = Prepared {
                config: config.effective(),
                app,
                metrics: None,
            };
            let own = Lifecycle::default();
            let planting = async {
                while !own.supervisor().running().contains(&name) {
                    tokio::task::yield_now().await;
                }
                own.supervisor().plant_panic(name);
                std::future::pending().await
            };
            let serving = Box::pin(serve(node, Stop::listen().unwrap(), reload, &own));
            let failure = tokio::select! {
                served = serving => served.unwrap_err(),
                () = planting => unreachable!("it never ends"),
            };
            assert_eq!(failure.code(), "node-failed", "{failure}");
            assert!(failure.to_string().contains(name), "{failure}");
        }
    }
}
