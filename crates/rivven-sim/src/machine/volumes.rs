//! Simulates what an operator can do to the files of a [`Machine`]: copy, replace or damage them, or change them with
//! offline commands.

use std::{
    io,
    path::{Path, PathBuf},
    sync::atomic::Ordering,
};

use super::{
    Machine,
    image::{Image, Volume},
};
use rivven_types::internal::lock;

use crate::{Chance, Damage, damage};

impl Machine {
    /// Kills the process, and damages a random file of the node.
    pub(crate) async fn damage(&self, damage: Damage) {
        let data = self.data_dir();
        let dirs = [self.log().path().to_path_buf(), data.join("snapshots"), data];
        // Write all cached data to the disk first. The power cut that follows then loses no data, just as when only the
        // process is killed.
        damage::write_back(&dirs);
        self.kill().await;
        let stream = self.id() << 16 | self.boots() << 32 | 5;
        self.damage_in(
            &dirs,
            damage,
            &mut Chance::new(self.system().environment.seed, stream),
        );
    }

    pub(crate) fn damage_volume(&self, volume: Volume, damage: Damage, chance: &mut Chance) {
        self.system().is_replaced.store(true, Ordering::Relaxed);
        self.damage_in(&self.all_dirs(volume), damage, chance);
    }

    /// Shuts the node down, and turns the machine off without losing a write.
    pub(crate) async fn stop(&self) {
        self.resume();
        let observed = lock(&self.system().observed).take();
        if let Some(cluster) = observed.and_then(|observed| observed.cluster()) {
            cluster.shutdown().await;
        }
        let dirs = [Volume::DataDir, Volume::Program]
            .map(|volume| self.all_dirs(volume))
            .concat();
        damage::write_back(&dirs);
        dirs.iter().for_each(|dir| drop(rivven_disk::sync_dir(dir)));
        self.kill().await;
    }

    pub(crate) fn copy(&self, volume: Volume) -> Image {
        self.checked("copied", Image::read(&self.dirs(volume)))
    }

    pub(crate) async fn replace(&self, volume: Volume, image: &Image) {
        self.kill().await;
        self.overwrite(volume, image);
    }

    pub(crate) fn overwrite(&self, volume: Volume, image: &Image) {
        self.system().is_replaced.store(true, Ordering::Relaxed);
        self.checked("written", image.write(&self.dirs(volume)));
    }

    /// Stops the node, exports the files of `volume` to a real directory, and runs `command` on that directory. Then
    /// replaces the content of the volume with the resulting files.
    pub(crate) async fn offline<F: Future>(
        &self,
        volume: Volume,
        command: impl FnOnce(PathBuf) -> F,
    ) -> F::Output {
        self.stop().await;
        let dirs = [self.system().environment.scratch.join("offline")];
        self.checked("exported", self.copy(volume).merged().write(&dirs));
        let result = command(dirs[0].clone()).await;
        self.overwrite(
            volume,
            &self.checked("imported", Image::read(&dirs)).split(volume),
        );
        result
    }

    /// Whether a volume of this machine was replaced or damaged since the cluster last settled.
    pub(crate) fn is_replaced(&self) -> bool {
        self.system().is_replaced.load(Ordering::Relaxed)
    }

    fn damage_in(&self, dirs: &[PathBuf], damage: Damage, chance: &mut Chance) {
        let environment = &self.system().environment;
        // The store catches the panics that redb raises on damaged pages.
        environment.panics.allow("/redb-");
        let place = damage.apply(dirs, chance, |path, at| self.make_unreadable(path, at));
        let id = self.id();
        let place = self.checked("damaged", place);
        environment
            .trace
            .event(format_args!("node {id} has {damage:?} in {place}"));
    }

    fn make_unreadable(&self, path: &Path, offset: u64) -> io::Result<()> {
        let this = self.system();
        // Only the simulated disk that holds `path` accepts the call, so try each disk in turn.
        (self.log().make_unreadable(path, offset))
            .or_else(|_| this.files.make_unreadable(path, offset))
            .or_else(|_| this.program_disk.files().make_unreadable(path, offset))
    }

    fn checked<T: Default>(&self, done: &str, result: io::Result<T>) -> T {
        result.unwrap_or_else(|error| {
            let text = format_args!("no file of node {} can be {done}: {error}", self.id());
            self.system().environment.violation(text);
            T::default()
        })
    }

    fn dirs(&self, volume: Volume) -> Vec<PathBuf> {
        match volume {
            Volume::DataDir => vec![self.data_dir(), self.log().path().to_path_buf()],
            Volume::Program => vec![self.system().program_disk.dir()],
        }
    }

    /// Directories of a volume, including all subdirectories.
    fn all_dirs(&self, volume: Volume) -> Vec<PathBuf> {
        let mut unread = self.dirs(volume);
        let mut all = Vec::new();
        while let Some(dir) = unread.pop() {
            if let Ok(names) = rivven_disk::names(&dir) {
                unread.extend(names.iter().map(|name| dir.join(name)));
                all.push(dir);
            }
        }
        all
    }
}
