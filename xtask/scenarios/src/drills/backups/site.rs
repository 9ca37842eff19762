//! [`Site`]: three nodes with records, a backup volume and a clock, which an operator uses through `rivven-node`.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::Write as _,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    thread,
    time::Duration,
};

use anyhow::{Context as _, Result, anyhow, ensure};
use serde_json::Value;
use tempfile::TempDir;
use xtask_support::program::libfaketime;

pub(super) const NODES: [u64; 3] = [1, 2, 3];

/// Nodes that commands call, and the certificate that they use.
pub(super) const SERVERS: &str = "127.0.0.1:10001,127.0.0.1:10002";
pub(super) const OPERATOR: &str = "certs/operator-ann";

/// Directory of the backups, which is a volume of its own.
pub(super) const VOLUME: &str = "backups";
pub(super) const LARGE_VOLUME_KIB: u64 = 1 << 20;

/// Number of attempts of anything that is awaited, and the pause between them.
const ATTEMPTS: u32 = 300;
const PAUSE: Duration = Duration::from_millis(300);

/// Time after which every process has read a new clock.
const CLOCK_TIME: Duration = Duration::from_millis(1_100);

pub(super) struct Site {
    binary: PathBuf,
    /// Command for a directory of records: `records` up to release 0.1.5, and else `backup`.
    pub(super) for_records: &'static str,
    nodes: BTreeMap<u64, Child>,
    dir: TempDir,
    /// Further variables of the nodes.
    pub(super) variables: Vec<(&'static str, String)>,
}

/// Result of a command.
pub(super) struct Said {
    pub(super) has_succeeded: bool,
    pub(super) output: String,
    pub(super) errors: String,
}

impl Said {
    pub(super) fn all(&self) -> String {
        format!("{}{}", self.output, self.errors)
    }

    /// Word after `flag` in the command's advice.
    pub(super) fn advised(&self, flag: &str) -> Option<String> {
        let (_, rest) = self.errors.split_once(&format!("{flag} "))?;
        Some(rest.split([' ', ',', '\n']).next()?.to_owned())
    }
}

/// Repeats `attempt` until it succeeds.
pub(super) fn until<T>(what: &str, mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    for _ in 1..ATTEMPTS {
        if let Ok(value) = attempt() {
            return Ok(value);
        }
        thread::sleep(PAUSE);
    }
    attempt().with_context(|| format!("not in time: {what}"))
}

impl Site {
    /// Needs network and mount namespaces of its own.
    pub(super) fn new(binary: &Path) -> Result<Self> {
        let has_records = Command::new(binary)
            .args(["records", "--help"])
            .output()?
            .status
            .success();
        let site = Self {
            binary: binary.to_owned(),
            for_records: if has_records { "records" } else { "backup" },
            nodes: BTreeMap::new(),
            dir: tempfile::tempdir()?,
            variables: Vec::new(),
        };
        site.shell("ip link set lo up")?;
        site.shell(&format!(
            "mkdir {VOLUME} && mount -t tmpfs -o size={LARGE_VOLUME_KIB}k backups {VOLUME}"
        ))?;
        fs::write(site.path("clock"), "+0d")?;
        site.issue_certificates()?;
        Ok(site)
    }

    fn issue_certificates(&self) -> Result<()> {
        self.run("cert init --nodes 1,2,3 --out certs")?;
        self.run("cert issue --ca certs --operator ann").map(drop)
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Writes the configurations. Node 1 gets the further line `backup`.
    pub(super) fn configure(&self, backup: &str) -> Result<()> {
        let peers = |port: u16| format!("{:?}", NODES.map(|id| format!("127.0.0.1:{port}{id}")));
        for id in NODES {
            let lines = [
                format!("cluster:\n  node_id: {id}"),
                format!("data_dir: data{id}"),
                format!("tls_dir: certs/node-{id}"),
                format!("bind_address: 127.0.0.1:1000{id}"),
                "records: { enabled: true }".to_owned(),
                format!("raft: {{ peers: {} }}", peers(1000)),
                format!("gossip: {{ bind_port: 1100{id}, known_peers: {} }}", peers(1100)),
                format!(
                    "admin: {{ address: \"127.0.0.1:1200{id}\", health_address: \"127.0.0.1:1300{id}\" }}"
                ),
                if id == 1 { backup.to_owned() } else { String::new() },
            ];
            fs::write(self.path(&format!("node{id}.yaml")), lines.join("\n  "))?;
        }
        Ok(())
    }

    pub(super) fn command(&self, words: &str) -> Result<Command> {
        self.command_of(&self.binary, words)
    }

    /// Command that runs `program` in the directory of the site, and under its clock.
    pub(super) fn command_of(&self, program: &Path, words: &str) -> Result<Command> {
        let mut command = Command::new(program);
        command
            .args(words.split_whitespace())
            .current_dir(self.dir.path())
            .stdin(Stdio::null());
        command.env("RIVVEN_SERVER", SERVERS);
        command
            .env("RIVVEN_TLS_DIR", OPERATOR)
            .env("RIVVEN_CONTEXTS", "/dev/null");
        command
            .env("LD_PRELOAD", libfaketime()?)
            .env("FAKETIME_TIMESTAMP_FILE", self.path("clock"));
        command
            .env("FAKETIME_CACHE_DURATION", "1")
            .env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
        command.env("FAKETIME_FORCE_MONOTONIC_FIX", "0");
        Ok(command)
    }

    /// Runs a command that may fail.
    pub(super) fn try_with(&self, words: &str, input: &str) -> Result<Said> {
        let mut file = tempfile::NamedTempFile::new()?;
        file.write_all(input.as_bytes())?;
        let output = self.command(words)?.stdin(file.reopen()?).output()?;
        Ok(Said {
            has_succeeded: output.status.success(),
            output: String::from_utf8(output.stdout)?,
            errors: String::from_utf8(output.stderr)?,
        })
    }

    pub(super) fn run_with(&self, words: &str, input: &str) -> Result<String> {
        let said = self.try_with(words, input)?;
        ensure!(said.has_succeeded, "`{words}` has failed: {}", said.all());
        Ok(said.output)
    }

    pub(super) fn run(&self, words: &str) -> Result<String> {
        self.run_with(words, "")
    }

    /// JSON output of a command, whatever its exit code.
    pub(super) fn json(&self, words: &str) -> Result<Value> {
        let said = self.try_with(&format!("{words} -o json"), "")?;
        serde_json::from_str(&said.output).map_err(|_| anyhow!("`{words}`: {}", said.all()))
    }

    /// Findings of `status`, with their effects.
    pub(super) fn findings(&self) -> Result<Vec<Value>> {
        let status = self.json("status")?;
        let mut open = status["findings"].as_array().cloned().context("no status")?;
        let mut all = Vec::new();
        while let Some(finding) = open.pop() {
            open.extend(finding["effects"].as_array().into_iter().flatten().cloned());
            all.push(finding);
        }
        Ok(all)
    }

    /// Codes of the findings about backups.
    pub(super) fn backup_findings(&self) -> Result<Vec<String>> {
        let findings = self.findings()?;
        let codes = findings.iter().filter_map(|finding| finding["code"].as_str());
        Ok(codes
            .filter(|code| code.starts_with("backup-"))
            .map(str::to_owned)
            .collect())
    }

    pub(super) fn count(&self, topic: &str) -> Result<u64> {
        Ok(self.run(&format!("consume {topic} --exit"))?.lines().count() as u64)
    }

    pub(super) fn shell(&self, script: &str) -> Result<String> {
        let mut shell = Command::new("sh");
        shell.args(["-ec", script]).current_dir(self.dir.path());
        let output = shell.envs(self.variables.iter().cloned()).output()?;
        ensure!(
            output.status.success(),
            "`{script}`: {}",
            String::from_utf8_lossy(&output.stderr)
        );
        Ok(String::from_utf8(output.stdout)?)
    }

    pub(super) fn resize_volume(&self, kib: u64) -> Result<()> {
        self.shell(&format!("mount -t tmpfs -o remount,size={kib}k backups {VOLUME}"))
            .map(drop)
    }

    pub(super) fn used_kib(&self) -> Result<u64> {
        Ok(self
            .shell(&format!("du -sk {VOLUME} | cut -f 1"))?
            .trim()
            .parse()?)
    }

    pub(super) fn set_day(&self, day: u64) -> Result<()> {
        fs::write(self.path("next-clock"), format!("+{day}d"))?;
        fs::rename(self.path("next-clock"), self.path("clock"))?;
        thread::sleep(CLOCK_TIME);
        Ok(())
    }

    /// Starts the nodes that are down, and waits until all are ready.
    pub(super) fn start(&mut self) -> Result<()> {
        for id in NODES {
            if !self.nodes.contains_key(&id) {
                let log = File::options()
                    .create(true)
                    .append(true)
                    .open(self.path(&format!("node{id}.log")))?;
                let mut command = self.command(&format!("run --config node{id}.yaml"))?;
                command
                    .env_remove("RIVVEN_TLS_DIR")
                    .envs(self.variables.iter().cloned());
                self.nodes
                    .insert(id, command.stdout(log.try_clone()?).stderr(log).spawn()?);
            }
        }
        for id in NODES {
            let ask = format!("curl --fail-with-body --silent --noproxy '*' 127.0.0.1:1300{id}/readyz >&2");
            until("a node is ready", || self.shell(&ask))?;
        }
        Ok(())
    }

    pub(super) fn kill(&mut self, id: u64) -> Result<()> {
        if let Some(mut node) = self.nodes.remove(&id) {
            node.kill()?;
            node.wait()?;
        }
        Ok(())
    }

    /// Kills all nodes, and deletes their data.
    pub(super) fn lose_disks(&mut self) -> Result<()> {
        for id in NODES {
            self.kill(id)?;
            fs::remove_dir_all(self.path(&format!("data{id}")))?;
        }
        Ok(())
    }

    /// Restores from `dir`, and starts the nodes. A release that does not load its records gets the command that `status` then
    /// advises. Returns all that the commands have said.
    pub(super) fn restore(&mut self, dir: &str) -> Result<String> {
        let keys = self.restore_keys(dir)?;
        self.start()?;
        if keys.contains("loads its records by itself") {
            until("the records are loaded", || {
                ensure!(!self.path("data1/loading").exists(), "{:?}", self.findings());
                Ok(())
            })?;
            return Ok(keys);
        }
        let advice = until("`status` advises the restore of the records", || {
            let findings = self.findings()?;
            let commands = Vec::from_iter(findings.iter().filter_map(|finding| finding["command"].as_str()));
            let found = commands
                .iter()
                .find_map(|command| command.strip_prefix("rivven-node backup restore "));
            found
                .map(str::to_owned)
                .with_context(|| format!("it advises {commands:?}"))
        })?;
        until("the plan passes", || {
            self.run(&format!("backup restore {advice}"))
        })?;
        let records = self.try_with(
            &format!("backup restore {} --ca certs", advice.replace("--plan", "")),
            "",
        )?;
        ensure!(records.has_succeeded, "{}", records.all());
        Ok(format!("{keys}{}", records.all()))
    }

    /// Restores the keys as the manual of the program's release says. Release 0.1.4 has no command `backup`, and needs new
    /// certificates.
    fn restore_keys(&self, dir: &str) -> Result<String> {
        if self.for_records == "backup" {
            return self.run(&format!("backup restore {dir} --config node1.yaml"));
        }
        if self.try_with("backup --help", "")?.has_succeeded {
            return self.run(&format!(
                "backup restore {dir} --config node1.yaml --keep-certificates"
            ));
        }
        fs::rename(self.path("certs"), self.path("old-certs"))?;
        self.issue_certificates()?;
        let newest = self.shell(&format!("ls {dir}/*.backup | tail -n 1"))?;
        self.run(&format!(
            "snapshot restore {newest} --ca old-certs --config node1.yaml"
        ))
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        // The namespaces end with this process, but the directory would stay.
        for id in NODES {
            drop(self.kill(id));
        }
        drop(self.shell(&format!("umount --lazy {VOLUME}")));
    }
}
