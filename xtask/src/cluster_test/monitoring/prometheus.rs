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
use serde_json::{Value, json};

use crate::{
    cluster_test::hosts::{Host, Lasting},
    program::{self, packages},
};

/// Values of a panel, by the text in its legend.
pub(super) type Lines = BTreeMap<String, f64>;

/// Running server. Dropping it kills it.
pub(super) struct Prometheus {
    host: Arc<Host>,
    dashboard: Value,
    minute: Duration,
    _server: Lasting,
}

impl Prometheus {
    /// Starts the server with its files in `dir`. Each minute in the rules lasts for `minute`, in whole seconds.
    pub(super) fn start(root: &Path, host: Arc<Host>, dir: &Path, minute: Duration) -> Result<Self> {
        let shipped = |name| fs::read_to_string(root.join("docs/monitoring").join(name));
        let mut config: Value = serde_saphyr::from_str(&shipped("prometheus.yml")?)?;
        let interval = format!("{}ms", minute.as_millis() / 4);
        config["global"] = json!({"scrape_interval": interval, "evaluation_interval": interval});
        fs::write(dir.join("prometheus.yml"), config.to_string())?;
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
        let answer = self.get("alerts", None)?;
        let firing = items(&answer["alerts"]).filter(|alert| alert["state"] == "firing");
        let named = |alert: &Value| {
            let (name, summary) = (&alert["labels"]["alertname"], &alert["annotations"]["summary"]);
            (text(name).to_owned(), text(summary).to_owned())
        };
        Ok(firing.map(named).collect())
    }

    /// Present values of all panels, by their titles. The variables and legends are filled in as Grafana does.
    pub(super) fn panels(&self) -> Result<BTreeMap<String, Lines>> {
        let panels = items(&self.dashboard["panels"]).filter(|panel| panel["type"] != "row");
        let with_lines = |panel: &Value| Ok((text(&panel["title"]).to_owned(), self.lines(panel)?));
        panels.map(with_lines).collect()
    }

    fn lines(&self, panel: &Value) -> Result<Lines> {
        let mut lines = Lines::new();
        for target in items(&panel["targets"]) {
            let query = text(&target["expr"])
                .replace("$job", "rivven")
                .replace("$__rate_interval", &format!("{}s", 5 * self.minute.as_secs()));
            for series in items(&self.get("query", Some(&query))?["result"]) {
                let labels = series["metric"].as_object().into_iter().flatten();
                let legend = labels.fold(
                    text(&target["legendFormat"]).to_owned(),
                    |legend, (name, value)| legend.replace(&format!("{{{{{name}}}}}"), text(value)),
                );
                ensure!(!legend.contains("{{"), "{query} lacks a label for {legend}");
                lines.insert(legend, text(&series["value"][1]).parse()?);
            }
        }
        Ok(lines)
    }

    fn get(&self, route: &str, query: Option<&str>) -> Result<Value> {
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
        let mut parsed: Value = serde_json::from_str(&answer).with_context(|| answer.clone())?;
        ensure!(parsed["status"] == "success", "{query:?}: {answer}");
        Ok(parsed["data"].take())
    }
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

fn items(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

fn text(string: &Value) -> &str {
    string.as_str().unwrap_or_default()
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
