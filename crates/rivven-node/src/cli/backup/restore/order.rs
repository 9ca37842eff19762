//! [`Load`]: chooses the records that belong to a backup of keys, for the restored node to load.
//!
//! No fault of the records stops the restore of the keys. The command warns of it, and the node reports it as a finding.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
};

use rivven_backup::{Archive, LOAD_DIR, LoadOrder, OrderedSource, OrderedTopic, RestoreTarget, Selection};
use rivven_cluster::{disk, offline::Restored};
use rivven_types::{codes, internal::size};

use super::series::{take_best, warn_of_further_records};
use crate::cli::{
    backup::{
        directory::Directory,
        history::Fitting,
        keys::Chosen,
        records::{
            common::{TopicRow, show_topics, with_progress},
            lacks::Comparison,
            restore::RestoreArgs,
        },
        target::{Checked, Target},
    },
    failure::{Failure, not_written},
    output::{Output, printable, remark, shown},
};

/// A copy of the records may take one part in this many of the free space, since they need room again once they are loaded.
const COPY_SHARE: u64 = 3;

/// Order for the restored node, and the files that go with it.
pub(super) struct Load {
    order: LoadOrder,
    /// Directory of the records; `None` if none fits the keys.
    dir: Option<PathBuf>,
    ca: Option<PathBuf>,
}

/// Properties of the restored keys that decide which records are loaded.
pub(super) struct Keys {
    topics: BTreeSet<String>,
    taken_s: u64,
    /// Ids of their cluster, and of those that it was restored from.
    lineage: BTreeSet<String>,
    fitting: Fitting,
}

/// Directory of records, and the other ones of the cluster.
struct Series {
    dir: PathBuf,
    number: Option<u64>,
    others: Vec<PathBuf>,
}

impl Keys {
    pub(super) fn of(chosen: &Chosen, directory: &Directory) -> Self {
        let report = &chosen.content.report;
        let ancestors = report.refoundings.iter().map(|refounding| refounding.cluster);
        Self {
            topics: chosen.content.topics.iter().cloned().collect(),
            taken_s: chosen.saved.taken_s,
            lineage: ancestors
                .chain([report.cluster])
                .map(|id| id.to_string())
                .collect(),
            fitting: directory.records_for(&chosen.saved, report),
        }
    }

    /// Chooses the directory of records; `None` if the cluster has none.
    fn series(&self, directory: &Directory) -> Option<Series> {
        let own = directory.series.iter().filter(|series| {
            series.has_records() && series.cluster.as_ref().is_none_or(|id| self.lineage.contains(id))
        });
        let mut candidates = Vec::from_iter(own.map(|series| (series.topics(), series.records_dir.clone())));
        if let Fitting::Backup { dir, number } = &self.fitting {
            return Some(Series {
                dir: dir.clone(),
                number: Some(*number),
                others: Vec::new(),
            });
        }
        let (chosen, dir) = take_best(&mut candidates, &self.topics)?;
        for (topics, other) in &candidates {
            warn_of_further_records(topics, other, &chosen, &[]);
        }
        Some(Series {
            dir,
            number: None,
            others: candidates.into_iter().map(|(_, dir)| dir).collect(),
        })
    }
}

impl Load {
    /// Verifies the records, and shows which of them the node will load; `None` if there are none.
    pub(super) fn plan(
        directory: &Directory,
        keys: &Keys,
        backup: &Checked,
        args: &RestoreArgs,
        out: &mut Output,
    ) -> Result<Option<Self>, Failure> {
        let Some(series) = keys.series(directory) else {
            return Ok(None);
        };
        let mut selection = Selection::default();
        selection.backup = series.number;
        selection.until_ms = args.until;
        selection.skips_unfinished = series.number.is_none() && !args.accept_loss;
        selection.accepts_any_signer = args.proof.accepts_any_signer();
        let mut load = Self {
            order: LoadOrder {
                origin: "DIR".to_owned(),
                until_ms: args.until,
                accepts_any_signer: selection.accepts_any_signer,
                accepts_loss: args.accept_loss,
                has_groups: !args.target.no_groups,
                settings: args.target.checked_settings()?,
                ..LoadOrder::default()
            },
            dir: None,
            ca: None,
        };
        if !selection.accepts_any_signer {
            selection.authorities = backup.origin.authorities()?;
            load.ca.clone_from(&backup.origin.ca);
        }
        let opened = match keys.fitting {
            Fitting::Unknown => {
                Err("the directory has records of several histories; choose with --backup N".to_owned())
            }
            Fitting::Newest | Fitting::Backup { .. } => {
                Archive::open(&series.dir, &selection).map_err(|error| error.to_string())
            }
        };
        match opened {
            Ok(archive) => load.add(archive, &series, &selection, keys, out),
            Err(cause) => keys.topics.iter().for_each(|name| load.refuse(name, &cause, out)),
        }
        Ok(Some(load).filter(|load| !load.order.topics.is_empty()))
    }

    fn add(
        &mut self,
        mut archive: Archive,
        series: &Series,
        selection: &Selection,
        keys: &Keys,
        out: &mut Output,
    ) {
        for error in archive.skipped() {
            remark(&format!("warning: {error}"));
        }
        let comparison = Comparison {
            archive: &archive,
            selection,
            path: &series.dir,
            other_dirs: &series.others,
            named: &[],
        };
        let refusals = comparison.refusals().into_iter();
        let refusals = BTreeMap::from_iter(refusals.map(|(name, failure)| (name, failure.message())));
        let mut rows = Vec::new();
        for saved in archive.topics() {
            let name = &saved.info.name;
            let is_new = !keys.topics.contains(name);
            match refusals.get(name) {
                _ if is_new && saved.taken_ms / 1_000 < keys.taken_s => {
                    remark(&format!(
                        "warning: topic {name} was deleted before the keys were saved, and is left out"
                    ));
                }
                Some(cause) if !is_new => self.refuse(name, cause, out),
                Some(_) | None => {
                    rows.push(TopicRow::from(saved));
                    self.order.topics.push(OrderedTopic {
                        name: name.clone(),
                        is_new,
                        replicas: saved.info.replication_factor,
                        records: OrderedSource::Saved {
                            source: RestoreTarget::source(saved, selection.until_ms),
                            partitions: saved.partitions.len(),
                        },
                    });
                }
            }
        }
        let is_chosen = |name: &String| archive.topics().iter().any(|saved| saved.info.name == *name);
        for (name, cause) in refusals.iter().filter(|(name, _)| !is_chosen(name)) {
            remark(&format!("warning: topic {name} is left out: {cause}"));
        }
        if rows.is_empty() {
            return;
        }
        self.order.is_same_history = keys.lineage.contains(archive.cluster_id());
        self.dir = Some(series.dir.clone());
        let number = series
            .number
            .map_or_else(String::new, |number| format!(", backup {number}"));
        out.line(format_args!(
            "plan: load these records from {}{number}",
            shown(&series.dir)
        ));
        out.fields(serde_json::json!({ "topics": rows }));
        if !out.is_json() {
            show_topics(&rows, out);
        }
        let (damage, _) = with_progress("verified", |progress| archive.skip_damage(progress));
        let effect = match self.order.accepts_loss {
            true => "Its topic will lack some records",
            false => "Its topic is not loaded until the file is mended",
        };
        for error in damage {
            out.line(format_args!(
                "warning: {}. {effect}",
                printable(&error.to_string())
            ));
        }
    }

    fn refuse(&mut self, name: &str, cause: &str, out: &mut Output) {
        out.line(format_args!(
            "warning: the cluster will NOT load topic {name} by itself, so restore it once the nodes run: {}",
            printable(cause)
        ));
        self.order.topics.push(OrderedTopic {
            name: name.to_owned(),
            is_new: false,
            replicas: 0,
            records: OrderedSource::Refused {
                cause: cause.to_owned(),
            },
        });
    }

    /// Decides whether the node reads the records in `origin`, or gets a copy. `None` stands for files that do not stay.
    pub(super) fn place(&mut self, origin: Option<&Path>, target: &Target, out: &mut Output) {
        let absolute = |path: &Path| std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
        let Some(origin) = origin else {
            return;
        };
        self.order.origin = absolute(origin).display().to_string();
        let Some(dir) = self.dir.as_deref().map(absolute) else {
            return;
        };
        if !target.reads(&dir) {
            let bytes = bytes_below(&dir);
            let data_dir = absolute(&target.data_dir());
            let space = data_dir.ancestors().find_map(|dir| disk::space(dir).ok());
            if space.is_none_or(|space| bytes <= space.free / COPY_SHARE) {
                return;
            }
            out.line(format_args!(
                "warning: the data directory has no room for a copy of the records ({}), so the node reads them where they are. \
                 Its user needs access; under systemd, /home, /root and /tmp are hidden from it",
                size(bytes)
            ));
        }
        self.order.dir = Some(dir);
    }

    /// Writes the order, and its files, into the directory of a restored node.
    pub(super) fn write(&self, node_dir: &Path, restored: &Restored) -> Result<(), Failure> {
        let dir = node_dir.join(LOAD_DIR);
        disk::create_dir(&dir).map_err(|error| not_written(&dir, &error))?;
        if let Some(ca) = &self.ca {
            LoadOrder::copy_authorities(ca, &dir)?;
        }
        if let Some(records) = self.dir.as_ref().filter(|_| self.order.dir.is_none()) {
            LoadOrder::copy_records(records, &dir).map_err(|error| {
                Failure::new(codes::FILE_NOT_WRITTEN, "cannot copy the records for the node: ")
                    .because(&error)
            })?;
        }
        let order = LoadOrder {
            restored_ms: restored.refounding.at_ms,
            ..self.order.clone()
        };
        Ok(order.write(&dir)?)
    }

    pub(super) fn has_records(&self) -> bool {
        self.dir.is_some()
    }
}

fn bytes_below(dir: &Path) -> u64 {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let sizes = entries.filter_map(|entry| {
        let found = entry.metadata().ok()?;
        Some(if found.is_dir() {
            bytes_below(&entry.path())
        } else {
            found.len()
        })
    });
    sizes.sum()
}
