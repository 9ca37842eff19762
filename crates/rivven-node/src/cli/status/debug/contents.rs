//! Files of a debug archive, and the list of those that could not be collected.

use rivven_cluster::monitoring::NodeDebugInfo;
use serde::Serialize;

use super::answers::Answers;
use crate::{
    cli::{
        output::{Output, printable},
        status::{doctor, health},
    },
    client::ClientError,
};

/// Contents of an archive.
#[derive(Default)]
pub(super) struct Contents {
    /// Each file as its path below the top folder, and its text.
    pub(super) files: Vec<(String, String)>,
    pub(super) missing: Vec<Missing>,
}

/// File or folder that could not be collected.
#[derive(Serialize)]
pub(super) struct Missing {
    path: String,
    cause: String,
}

impl Contents {
    pub(super) fn of(answers: Answers) -> Self {
        let mut contents = Self::default();
        let status = answers.health.as_ref();
        let status = status.map(|health| health::text(health, &Output::for_file()));
        contents.add("status.txt", status.map_err(ToString::to_string));
        let doctor = answers.doctor.as_ref().map(doctor::text);
        contents.add("doctor.txt", doctor.map_err(ToString::to_string));
        contents.add("asked-node.json", json(&answers.status));
        contents.add_answer("health.json", &answers.health);
        contents.add_answer("doctor.json", &answers.doctor);
        contents.add_answer("membership.json", &answers.membership);
        contents.add_answer("gossip.json", &answers.gossip);
        contents.add_answer("registrations.json", &answers.registrations);
        contents.add_answer("features.json", &answers.features);
        contents.add_answer("settings.json", &answers.settings);
        match answers.nodes {
            Ok(info) => info.nodes.into_iter().for_each(|node| contents.add_node(node)),
            Err(error) => contents.add("nodes/", Err(error.to_string())),
        }
        let missing = contents.missing_text();
        contents.files.push(("missing.txt".to_owned(), missing));
        contents
    }

    fn add_node(&mut self, node: NodeDebugInfo) {
        let folder = format!("nodes/{}/", node.node_id);
        let report = node.report.ok_or(node.report_error.unwrap_or_default());
        let config = node.config.ok_or(node.config_error.unwrap_or_default());
        if let (Err(cause), Err(_)) = (&report, &config) {
            return self.add(&folder, Err(cause.clone()));
        }
        let version = report.as_ref().map_err(String::clone).and_then(|report| {
            let version = report.get("version").and_then(|version| version.as_str());
            Ok(version.ok_or("the report names no version")?.to_owned())
        });
        self.add(
            &format!("{folder}report.json"),
            report.and_then(|report| json(&report)),
        );
        self.add(&format!("{folder}version.txt"), version);
        self.add(&format!("{folder}config.yaml"), config);
    }

    fn add_answer(&mut self, path: &str, answer: &Result<impl Serialize, ClientError>) {
        self.add(path, answer.as_ref().map_err(ToString::to_string).and_then(json));
    }

    fn add(&mut self, path: &str, text: Result<String, String>) {
        let path = path.to_owned();
        match text {
            Ok(text) => self.files.push((path, format!("{}\n", text.trim_end()))),
            Err(cause) => self.missing.push(Missing { path, cause }),
        }
    }

    /// One line for each missing part.
    pub(super) fn missing_text(&self) -> String {
        let line = |Missing { path, cause }: &Missing| format!("missing {path}: {}\n", printable(cause));
        self.missing.iter().map(line).collect()
    }
}

fn json(value: &impl Serialize) -> Result<String, String> {
    serde_json::to_string_pretty(value).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_report_is_kept_if_the_configuration_is_missing() {
        let node = json!({ "node_id": 2, "report": { "version": "0.1.5" }, "config_error": "no answer" });
        let mut contents = Contents::default();
        contents.add_node(serde_json::from_value(node).unwrap());
        let paths: Vec<&str> = contents.files.iter().map(|(path, _)| path.as_str()).collect();
        assert_eq!(paths, ["nodes/2/report.json", "nodes/2/version.txt"]);
        assert_eq!(
            contents.missing_text(),
            "missing nodes/2/config.yaml: no answer\n"
        );
    }
}
