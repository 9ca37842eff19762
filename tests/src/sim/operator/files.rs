//! Mistakes with files: how an operator makes them, and what becomes of the right ones.

use std::{collections::BTreeMap, time::Duration};

use rivven_cluster::NodeId;
use rivven_sim::{Damage, Image, Volume};
use tokio::time::sleep;

use super::{
    mistake::{Content, Nodes, WrongFiles},
    shift::Checked,
    site::{Doomed, Files, Site},
};

/// Least age of the old copies of all nodes. A store that lacks less than 5 s of appends looks like one after a crash.
const OLD_AFTER: Duration = Duration::from_secs(6);

/// Time in which running nodes must notice that their files are gone.
const NOTICE_TIME: Duration = Duration::from_millis(4_500);

/// Files of each machine.
pub(super) type Copies = BTreeMap<NodeId, Files>;

/// Fate of the files that the nodes had.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    /// The operator puts them back, whatever the cluster says.
    Reverted,
    /// The operator puts them back if advised to.
    Kept,
    Gone,
    /// They count as gone, and those of one node return once the cluster is healthy.
    FoundLater,
}

impl Site {
    pub(super) async fn use_wrong_files(&mut self, wrong: WrongFiles, foreign: &Copies) -> Checked {
        let mut victims = self.ids();
        self.chance.shuffle(&mut victims);
        let others = victims.split_off(wrong.victims(victims.len()));
        let fate = self.draw_fate(wrong);
        self.note(&format!(
            "the mistake concerns nodes {victims:?}, whose files are {fate:?}"
        ));
        let is_gone = matches!(fate, Fate::Gone | Fate::FoundLater);
        let never_founds = is_gone || self.chance.percent(50);
        self.set_never_founds(never_founds);

        let written = self.load.written();
        let earlier = self.copy_all(wrong.volumes());
        self.age(wrong, &victims).await?;
        self.doomed = if is_gone {
            doomed(wrong, written)
        } else {
            Doomed::default()
        };
        if !wrong.is_live {
            let others = if self.chance.percent(50) {
                others
            } else {
                Vec::new()
            };
            self.stop(&[victims.clone(), others].concat()).await;
        }
        let real = self.copy_all(wrong.volumes());
        let source = if wrong.content == Content::Foreign {
            foreign
        } else {
            &earlier
        };
        self.spoil(wrong, &victims, source)?;
        let real: Vec<_> = victims.iter().map(|node| (*node, real[node].clone())).collect();
        self.boot().await;
        sleep(if wrong.is_live {
            NOTICE_TIME
        } else {
            self.chance.millis(500, 3_000)
        })
        .await;
        self.check().await?;
        if wrong.is_live && self.chance.percent(30) {
            self.stop(&victims).await;
        }
        match fate {
            Fate::Reverted => self.revert(wrong, real).await,
            Fate::Kept => self.shelf = real.into_iter().collect(),
            Fate::Gone => {}
            Fate::FoundLater => self.find_later(wrong, real).await?,
        }
        Ok(())
    }

    pub(super) fn copy_all(&self, volumes: &[Volume]) -> Copies {
        self.ids()
            .into_iter()
            .map(|node| (node, self.copy(node, volumes)))
            .collect()
    }

    fn draw_fate(&mut self, wrong: WrongFiles) -> Fate {
        match wrong.content {
            _ if wrong.is_live => Fate::Gone,
            Content::Partial | Content::Unreadable => Fate::Gone,
            Content::Cloned => Fate::Reverted,
            Content::Empty | Content::Older | Content::Swapped | Content::Foreign => *self
                .chance
                .pick(&[Fate::Reverted, Fate::Kept, Fate::Gone, Fate::FoundLater])
                .unwrap(),
        }
    }

    /// Lets the copies grow old, in every second case by a restart too.
    async fn age(&mut self, wrong: WrongFiles, victims: &[NodeId]) -> Checked {
        let is_older = wrong.content == Content::Older;
        if is_older && self.chance.percent(50) {
            self.stop(victims).await;
            self.mend().await?;
        }
        sleep(if is_older && wrong.nodes == Nodes::All {
            OLD_AFTER
        } else {
            self.chance.millis(300, 800)
        })
        .await;
        Ok(())
    }

    /// Changes the files of the victims. Those that replace them come from `source`.
    fn spoil(&mut self, wrong: WrongFiles, victims: &[NodeId], source: &Copies) -> Checked {
        for &node in victims {
            let host = self.host(node);
            let next = node % source.len() as u64 + 1;
            for &volume in wrong.volumes() {
                let before = host.copy(volume);
                let of = |node| &source[&node].iter().find(|(kind, _)| *kind == volume).unwrap().1;
                let mut damage = |damage| {
                    (0..=self.chance.below(2))
                        .for_each(|_| host.damage_volume(volume, damage, &mut self.chance));
                };
                match wrong.content {
                    Content::Empty => host.overwrite(volume, &Image::default()),
                    Content::Older | Content::Foreign | Content::Cloned => host.overwrite(volume, of(node)),
                    Content::Swapped => host.overwrite(volume, of(next)),
                    Content::Partial => damage(Damage::DeletedFile),
                    Content::Unreadable => damage(Damage::UnreadablePage),
                }
                if host.copy(volume) == before && wrong.content != Content::Unreadable {
                    return Err(format!("the mistake has changed no file of node {node}"));
                }
            }
        }
        Ok(())
    }

    /// Gives the nodes their `real` files back, at once or in turn. A clone and its original change places again.
    async fn revert(&mut self, wrong: WrongFiles, mut real: Vec<(NodeId, Files)>) {
        let at_once = if self.chance.percent(50) { real.len() } else { 1 };
        let turns = if wrong.content == Content::Cloned { 3 } else { 1 };
        for _ in 0..turns {
            for group in real.chunks_mut(at_once) {
                self.exchange(wrong, group).await;
                sleep(self.chance.millis(500, 2_500)).await;
            }
        }
        // A wrong copy that was accepted has caught up, and is now the newest.
        if matches!(wrong.content, Content::Older | Content::Cloned) {
            self.shelf = real.into_iter().collect();
        }
    }

    async fn find_later(&mut self, wrong: WrongFiles, mut real: Vec<(NodeId, Files)>) -> Checked {
        let earlier = self.load.ledger().given_up.clone();
        self.mend().await?;
        self.doomed = Doomed::default();
        // The node that has stopped last had all records.
        real.drain(..real.len() - 1);
        self.exchange(wrong, &mut real).await;
        if wrong.volumes() == [Volume::Program] {
            let mut ledger = self.load.ledger();
            ledger.moved = &ledger.given_up - &earlier;
        } else {
            self.shelf = real.into_iter().collect();
        }
        sleep(Duration::from_secs(2)).await;
        Ok(())
    }

    /// Restarts the nodes with these files, and leaves their former ones in their place.
    async fn exchange(&mut self, wrong: WrongFiles, files: &mut [(NodeId, Files)]) {
        let nodes: Vec<NodeId> = files.iter().map(|(node, _)| *node).collect();
        self.stop(&nodes).await;
        self.note(&format!("nodes {nodes:?} get their other files"));
        for (node, files) in files {
            self.put(
                *node,
                &std::mem::replace(files, self.copy(*node, wrong.volumes())),
            );
        }
        self.boot().await;
    }
}

/// Writes that have no copy left if the files are gone. `written` were acknowledged shortly before the mistake, or
/// before an old copy was made.
fn doomed(wrong: WrongFiles, written: usize) -> Doomed {
    let concerns = |volume| wrong.volumes().contains(&volume);
    let of_all = if wrong.content == Content::Older {
        written
    } else {
        0
    };
    let keys = match wrong.nodes {
        Nodes::One => None,
        Nodes::Most => Some(written),
        Nodes::All => Some(of_all),
    };
    Doomed {
        keys: keys.filter(|_| concerns(Volume::DataDir)),
        records: (wrong.nodes == Nodes::All && concerns(Volume::Program)).then_some(of_all),
    }
}
