//! Real Prometheus on a simulated host, with the files of `docs/monitoring`.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
    process::Command,
    sync::Arc,
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::{Map, Value, json};
use xtask_support::program::{self, packages};

use crate::cluster_test::hosts::{Host, Lasting};

/// Values of a panel, by the text in its legend.
pub(super) type Lines = BTreeMap<String, f64>;

type Labels = BTreeMap<String, String>;

#[derive(Deserialize)]
struct Dashboard {
    panels: Vec<Panel>,
}

#[derive(Deserialize)]
struct Panel {
    title: String,
    /// Empty for the heading of a row.
    #[serde(default)]
    targets: Vec<Target>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Target {
    expr: String,
    #[serde(default)]
    legend_format: String,
}

/// Successful answer of the HTTP API.
#[derive(Deserialize)]
struct Answer<T> {
    data: T,
}

#[derive(Deserialize)]
struct Alerts {
    alerts: Vec<Alert>,
}

#[derive(Deserialize)]
struct Alert {
    state: String,
    labels: Labels,
    annotations: Labels,
}

#[derive(Deserialize)]
struct Samples {
    result: Vec<Sample>,
}

#[derive(Deserialize)]
struct Sample {
    metric: Labels,
    /// Time and value.
    value: (f64, String),
}

/// Running server. Dropping it kills it.
pub(super) struct Prometheus {
    host: Arc<Host>,
    dashboard: Dashboard,
    minute: Duration,
    _server: Lasting,
}

impl Prometheus {
    /// Starts the server with its files in `dir`. Each minute in the rules lasts for `minute`, in whole seconds.
    pub(super) fn start(root: &Path, host: Arc<Host>, dir: &Path, minute: Duration) -> Result<Self> {
        let shipped = |name| fs::read_to_string(root.join("docs/monitoring").join(name));
        let mut config: Map<String, Value> = serde_saphyr::from_str(&shipped("prometheus.yml")?)?;
        let interval = format!("{}ms", minute.as_millis() / 4);
        let global = json!({"scrape_interval": interval, "evaluation_interval": interval});
        config.insert("global".to_owned(), global);
        fs::write(dir.join("prometheus.yml"), serde_json::to_string(&config)?)?;
        fs::write(dir.join("alerts.yml"), shorten(&shipped("alerts.yml")?, minute))?;
        let line = "\"$0\" --config.file=prometheus.yml --storage.tsdb.path=samples \
                    --web.listen-address=127.0.0.1:9090 >prometheus.log 2>&1";
        Ok(Self {
            _server: host.serve(dir, line, &install(root)?)?,
            dashboard: serde_json::from_str(&shipped("grafana.json")?)?,
            host,
            minute,
        })
    }

    /// Alerts that fire, each as its name and its summary.
    pub(super) fn firing(&self) -> Result<BTreeSet<(String, String)>> {
        let Alerts { alerts } = self.get("alerts", None)?;
        let firing = alerts.into_iter().filter(|alert| alert.state == "firing");
        let named = |mut alert: Alert| {
            alert
                .labels
                .remove("alertname")
                .zip(alert.annotations.remove("summary"))
        };
        let named: Option<_> = firing.map(named).collect();
        named.context("an alert has no summary")
    }

    /// Present values of all panels, by their titles. The variables and legends are filled in as Grafana does.
    pub(super) fn panels(&self) -> Result<BTreeMap<String, Lines>> {
        let panels = self
            .dashboard
            .panels
            .iter()
            .filter(|panel| !panel.targets.is_empty());
        panels
            .map(|panel| Ok((panel.title.clone(), self.lines(panel)?)))
            .collect()
    }

    fn lines(&self, panel: &Panel) -> Result<Lines> {
        let mut lines = Lines::new();
        let interval = format!("{}s", 5 * self.minute.as_secs());
        for Target { expr, legend_format } in &panel.targets {
            let query = expr
                .replace("$job", "rivven")
                .replace("$instance", ".+")
                .replace("$__rate_interval", &interval);
            let Samples { result } = self.get("query", Some(&query))?;
            for Sample { metric, value } in result {
                let legend = metric
                    .iter()
                    .fold(legend_format.clone(), |legend, (name, value)| {
                        legend.replace(&format!("{{{{{name}}}}}"), value)
                    });
                ensure!(!legend.contains("{{"), "{query} lacks a label for {legend}");
                lines.insert(legend, value.1.parse()?);
            }
        }
        Ok(lines)
    }

    fn get<T: DeserializeOwned>(&self, route: &str, query: Option<&str>) -> Result<T> {
        let mut curl = Command::new("curl");
        curl.args([
            "--silent",
            "--show-error",
            "--get",
            "--noproxy",
            "*",
            "--max-time",
            "10",
        ]);
        if let Some(query) = query {
            curl.arg("--data-urlencode").arg(format!("query={query}"));
        }
        let answer = self
            .host
            .output(curl.arg(format!("http://127.0.0.1:9090/api/v1/{route}")))?;
        let Answer { data } =
            serde_json::from_str(&answer).with_context(|| format!("{query:?}: {answer}"))?;
        Ok(data)
    }
}

/// Runs the unit tests of the alert rules.
pub(super) fn test_rules(root: &Path) -> Result<()> {
    let mut promtool = Command::new(install(root)?.with_file_name("promtool"));
    promtool.args(["test", "rules", "alerts.test.yml"]);
    let status = promtool.current_dir(root.join("docs/monitoring")).status()?;
    ensure!(status.success(), "the tests of the alert rules have failed");
    Ok(())
}

/// Unpacks the package of Debian below the target directory, unless it is there.
fn install(root: &Path) -> Result<PathBuf> {
    let dir = program::target_directory(root)?.join("prometheus");
    packages::unpack(&dir, &[], &["prometheus"])?;
    Ok(dir.join("debian/usr/bin/prometheus"))
}

/// Replaces each number of minutes in `rules` by as many times `minute`.
fn shorten(rules: &str, minute: Duration) -> String {
    let words = rules.split_inclusive(|c: char| !c.is_ascii_alphanumeric());
    let shortened = words.map(|word| {
        let (number, rest) = word.split_once('m').unwrap_or_default();
        match number.parse::<u64>() {
            Ok(minutes) if !rest.starts_with(char::is_alphanumeric) => {
                format!("{}s{rest}", minutes * minute.as_secs())
            }
            _ => word.to_owned(),
        }
    });
    shortened.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_minutes_are_shortened() {
        let rules = "min(a[10m] offset 1m) > 10000\nfor: 15m\n30s 1h 5ms";
        let expected = "min(a[20s] offset 2s) > 10000\nfor: 30s\n30s 1h 5ms";
        assert_eq!(shorten(rules, Duration::from_secs(2)), expected);
    }
}
