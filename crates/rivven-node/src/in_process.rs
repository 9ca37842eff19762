//! Nodes of a program inside the calling process, for tests: without commands, signals, a logger or HTTP.

use futures_util::{FutureExt as _, TryFutureExt as _, future::BoxFuture};
use rivven_cluster::{Cluster, ClusterConfig, Error, Result, configuration::Sections};
use rivven_types::{Explanation, codes};

use crate::app::{App, Fault, Setup};

/// Starts a cluster of `N` nodes that each run `setup`, and waits until all are ready. For tests and first tries.
///
/// The nodes are those of [`Cluster::dev`], which says how long they run. They also store records and serve groups,
/// unless the program has a data plane of its own. [`Cluster::dev_client`] connects a client.
///
/// # Errors
/// As [`Cluster::dev`]; also if `setup` fails, or a task fails before the nodes are ready.
pub async fn dev<const N: usize>(
    setup: impl Fn(&mut App) -> Result<()> + Send + Sync,
) -> Result<[Cluster; N], Error> {
    dev_with("", setup).await
}

/// Like [`dev`], with `yaml` as the configuration file of each node: the sections for [`App::config`], and any settings
/// of `cluster` that are to change. Environment variables have no effect.
///
/// # Errors
/// As [`dev`]; also if `yaml` is not valid, or sets a node's id, directories, addresses or peers.
pub async fn dev_with<const N: usize>(
    yaml: &str,
    setup: impl Fn(&mut App) -> Result<()> + Send + Sync,
) -> Result<[Cluster; N], Error> {
    Cluster::dev_by(&mut |config| launch(prepare_dev(config, yaml, Box::new(&setup)))).await
}

/// Starts one node with `config` and `setup`, like [`Cluster::start`]. Use it in a simulation, or to restart a node in
/// a test. The sections for [`App::config`] are empty.
///
/// # Errors
/// As [`Cluster::start`]; also if `setup` fails.
pub async fn start(
    config: ClusterConfig,
    setup: impl FnOnce(&mut App) -> Result<()>,
) -> Result<Cluster, Error> {
    let starting = launch(prepare(config, Box::new(setup)));
    starting.await
}

fn prepare(config: ClusterConfig, setup: Setup<'_>) -> Result<(App, ClusterConfig), Fault> {
    config.validate()?;
    Ok((App::build(&config, Sections::default(), setup)?, config))
}

fn prepare_dev(
    mut config: ClusterConfig,
    yaml: &str,
    setup: Setup<'_>,
) -> Result<(App, ClusterConfig), Fault> {
    let before = config.clone();
    let sections = Sections::split(yaml, "the text for `dev_with`", &mut config)?;
    check_places(&before, &config)?;
    config.validate()?;
    let app = App::build(&config, sections, setup)?;
    config.records.enabled.get_or_insert(!app.has_data_plane());
    Ok((app, config))
}

/// Refuses settings that would let a test open the files of another cluster, or dial its nodes.
fn check_places(own: &ClusterConfig, given: &ClusterConfig) -> Result<(), Explanation> {
    let places = |config: &ClusterConfig| {
        let config = config.clone();
        let dirs = [
            config.data_dir,
            config.tls_dir,
            config.records.dir,
            config.backup.dir,
        ];
        let ports = (
            config.bind_address,
            config.advertise_address,
            config.gossip.bind_port,
        );
        let peers = [config.raft.peers, config.gossip.known_peers];
        (config.node_id, dirs, ports, peers)
    };
    if places(own) == places(given) {
        return Ok(());
    }
    let cause = "`dev_with` chooses the ids, directories, addresses and peers of its nodes, and the text sets one of them";
    let remedy = "pass only the sections of the program, and settings such as `cluster.profile`";
    Err(Explanation::new(codes::CONFIG_INVALID_VALUE, cause).with_remedy(remedy))
}

fn launch(prepared: Result<(App, ClusterConfig), Fault>) -> BoxFuture<'static, Result<Cluster, Error>> {
    let starting = async {
        let (app, config) = prepared?;
        app.launch(config.effective(), None).await
    };
    starting.map_err(Error::from).boxed()
}
