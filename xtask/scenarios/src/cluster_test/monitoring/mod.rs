//! Scenario in which Prometheus watches nodes with records: the panels of the dashboard show the true figures, and each
//! fault fires its alerts until it has ended.

mod prometheus;

use std::{fs, net::Ipv4Addr, time::Duration};

use anyhow::{Context as _, Result, ensure};
use rivven_cluster::NodeId;
use tokio::time::{Instant, sleep};

use self::prometheus::Prometheus;
use super::{
    client::Shell,
    context::{Context, STEP_LIMIT, TOPIC},
    output::say,
};

/// Length of a minute in the alert rules, without `--duration`.
const MINUTE: Duration = Duration::from_secs(2);

/// Minutes within which every alert fires, and ends.
const ALERT_MINUTES: u32 = 45;

/// Port of the targets in `prometheus.yml`.
const HEALTH_PORT: u16 = 9641;

/// Bytes in the value of a record.
const VALUE_BYTES: u32 = 100;

/// Rate of the thin link, which carries fewer than 500 records per second.
const THIN_KBIT: u32 = 400;

/// Panels that are empty while nothing fails.
const OF_FAILURES: [&str; 2] = ["Problems", "Calls that failed"];

struct Run<'a, 'b> {
    context: &'a mut Context<'b>,
    shell: Shell,
    prometheus: Prometheus,
    minute: Duration,
    /// Node that does not lead at first, and gets the faults.
    victim: NodeId,
}

pub(super) async fn run(context: &mut Context<'_>) -> Result<()> {
    prometheus::test_rules(context.root)?;
    let mut run = Run::start(context).await?;
    run.healthy().await?;
    run.lag().await?;
    run.full_disk().await?;
    run.lost_nodes().await?;
    run.context.harness.stop_all().await
}

impl<'a, 'b> Run<'a, 'b> {
    async fn start(context: &'a mut Context<'b>) -> Result<Self> {
        ensure!(
            context.harness.ids().len() == 3,
            "prometheus.yml lists three nodes; omit --nodes"
        );
        for id in context.harness.ids() {
            context.harness.configure(id, |config| {
                config.records.enabled = Some(true);
                config.admin.health_address = (Ipv4Addr::UNSPECIFIED, HEALTH_PORT).into();
                Ok(())
            })?;
            let addresses = context.host(id)?.addresses();
            context.network()?.set_alias(&format!("node{id}"), &addresses)?;
        }
        let leader = context.formed().await?;
        context.create_topic().await?;
        let shell = Shell::new(context)?;
        let minute = context.duration.unwrap_or(MINUTE);
        let dir = context.harness.dir().join("prometheus");
        fs::create_dir(&dir)?;
        Ok(Self {
            prometheus: Prometheus::start(context.root, shell.host.clone(), &dir, minute)?,
            victim: context.two_others(leader)?.0,
            context,
            shell,
            minute,
        })
    }

    async fn healthy(&mut self) -> Result<()> {
        self.produce(1_000)?;
        self.consume()?;
        self.produce(500)?;
        let through = self.other();
        let ids = self.context.harness.ids();
        self.wait("panels right after", || {
            // Rates have values only while there are writes.
            self.shell.kv(&["put", "key", "value"], through)?;
            let panels = self.prometheus.panels()?;
            for (title, lines) in &panels {
                let has_value = lines.values().any(|value| value.is_finite());
                ensure!(
                    has_value || OF_FAILURES.contains(&title.as_str()),
                    "{title} is empty"
                );
            }
            let shows = |title: &str, line: &str, least: u64, most: u64| {
                let value = panels.get(title).and_then(|lines| lines.get(line));
                let is_right = value.is_some_and(|value| (least as f64..=most as f64).contains(value));
                ensure!(
                    is_right,
                    "{title} shows {value:?} for {line}, not {least} to {most}"
                );
                Ok(())
            };
            let values = 3 * 1_500 * u64::from(VALUE_BYTES);
            shows("Lag of groups", "billing", 500, 500)?;
            shows("Lag of followers", TOPIC, 0, 0)?;
            shows("Size of topics", TOPIC, values, 2 * values)?;
            ids.iter().try_for_each(|id| {
                let free = self.context.host(*id)?.disk.free_bytes()?;
                let margin = 4 << 20;
                shows(
                    "Free space for records",
                    &instance(*id),
                    free - margin,
                    free + margin,
                )
            })
        })
        .await
        .map(|took| self.context.facts.time("panels right after", took))?;
        self.alerts_end().await
    }

    /// Produces more than the link of a follower carries, while the group is away.
    async fn lag(&mut self) -> Result<()> {
        let host = self.context.host(self.victim)?;
        let network = self.context.network()?.clone();
        network.throttle_inbound(&host, THIN_KBIT)?;
        let expected = [("RivvenFollowersLag", TOPIC), ("RivvenGroupLagGrows", "billing")];
        self.alerts_fire("lag", &expected, |run| run.produce(1_000))
            .await?;
        let panels = self.prometheus.panels()?;
        for (title, line) in [("Lag of followers", TOPIC), ("Lag of groups", "billing")] {
            let lag = panels.get(title).and_then(|lines| lines.get(line));
            ensure!(lag > Some(&10_000.0), "{title} shows {lag:?}");
        }
        network.unthrottle(&host)?;
        self.consume()?;
        self.alerts_end().await
    }

    async fn full_disk(&mut self) -> Result<()> {
        let host = self.context.host(self.victim)?;
        let node = instance(self.victim);
        host.disk.fill()?;
        let expected = [
            ("RivvenStoreSpace", node.as_str()),
            ("RivvenDiskSpace", &node),
            ("RivvenNodeProblem", "store-nearly-full"),
        ];
        self.alerts_fire("full disk", &expected, |_| Ok(())).await?;
        host.disk.make_room()?;
        self.alerts_end().await
    }

    async fn lost_nodes(&mut self) -> Result<()> {
        let first = self.victim;
        let (second, last) = self.context.two_others(self.victim)?;
        self.context.harness.node_mut(first)?.kill()?;
        let expected = [
            ("RivvenNodeDown", &*instance(first)),
            ("RivvenNoFailureTolerated", "rivven"),
            ("RivvenPartitionsUnderReplicated", "12 partitions"),
        ];
        self.alerts_fire("one node down", &expected, |_| Ok(())).await?;
        self.context.harness.node_mut(second)?.kill()?;
        let expected = [
            ("RivvenNoQuorum", "rivven"),
            ("RivvenPartitionsLeaderless", "partitions"),
            ("RivvenNodeNotReady", &instance(last)),
        ];
        self.alerts_fire("two nodes down", &expected, |_| Ok(())).await?;
        for id in [first, second] {
            self.context.harness.node_mut(id)?.start()?;
        }
        self.alerts_end().await
    }

    /// Repeats `work` until all `expected` alerts fire at once, each with the given text in its summary.
    async fn alerts_fire(
        &mut self,
        fault: &'static str,
        expected: &[(&str, &str)],
        work: impl Fn(&Self) -> Result<()>,
    ) -> Result<()> {
        let fired = self.wait(fault, || {
            work(self)?;
            let firing = self.prometheus.firing()?;
            for (name, text) in expected {
                let fires = firing
                    .iter()
                    .any(|alert| alert.0 == *name && alert.1.contains(text));
                ensure!(fires, "no {name} for {text} in {firing:?}");
            }
            firing
                .iter()
                .for_each(|(name, summary)| say(format_args!("{fault}: {name}: {summary}")));
            Ok(())
        });
        let took = fired.await?;
        self.context.facts.time(fault, took);
        Ok(())
    }

    async fn alerts_end(&self) -> Result<()> {
        let ended = self.wait("all alerts end", || {
            let firing = self.prometheus.firing()?;
            ensure!(firing.is_empty(), "{firing:?}");
            Ok(())
        });
        ended.await.map(drop)
    }

    /// Repeats `check` with pauses of a second until it passes, and returns the time until then.
    async fn wait(&self, what: &str, check: impl Fn() -> Result<()>) -> Result<Duration> {
        let began = Instant::now();
        let limit = STEP_LIMIT + self.minute * ALERT_MINUTES;
        loop {
            let checked = check();
            if checked.is_ok() || began.elapsed() > limit {
                checked.with_context(|| format!("{what}: not after {limit:?}"))?;
                return Ok(began.elapsed());
            }
            sleep(Duration::from_secs(1)).await;
        }
    }

    /// Keys spread the records over all partitions.
    fn produce(&self, count: u32) -> Result<()> {
        let records = format!("seq --format %g:{} {count}", "x".repeat(VALUE_BYTES as usize));
        let line = format!("{records} | rivven-node produce {TOPIC} --key-separator :");
        self.shell.run(&line, self.other())
    }

    fn consume(&self) -> Result<()> {
        let line = format!("rivven-node consume {TOPIC} --group billing --exit >/dev/null");
        self.shell.run(&line, self.other())
    }

    /// Node other than the victim.
    const fn other(&self) -> NodeId {
        self.victim % 3 + 1
    }
}

/// Name of a node in `prometheus.yml`.
fn instance(node: NodeId) -> String {
    format!("node{node}:{HEALTH_PORT}")
}
