//! [`Volume`]: a small file system that a test can fill.

use std::{
    fs::File,
    io::{Read as _, Write as _},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

use rivven_cluster::disk;

pub(crate) const VOLUME_MIB: u64 = 48;

/// File system in memory. It is mounted in the namespace of a process that ends with its input.
pub(crate) struct Volume {
    holder: Child,
    pub(crate) path: PathBuf,
}

impl Volume {
    /// Mounts a volume over `dir`, which other processes still see. `None` if the system forbids that.
    pub(crate) fn mount(dir: &Path) -> Option<Self> {
        let script = format!("mount -t tmpfs -o size={VOLUME_MIB}m tmpfs \"$0\" && echo && exec cat");
        let namespaces = [&["--mount"][..], &["--user", "--map-root-user", "--mount"]];
        namespaces.into_iter().find_map(|namespaces| {
            let mut command = Command::new("unshare");
            command.args(namespaces).args(["sh", "-c", &script]).arg(dir);
            let holder = command
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .spawn()
                .ok()?;
            let path = format!("/proc/{}/root{}", holder.id(), dir.display()).into();
            let mut volume = Self { holder, path };
            volume.holder.stdout.take()?.read_exact(&mut [0]).ok()?;
            Some(volume)
        })
    }

    pub(crate) fn free_mib(&self) -> u64 {
        disk::space(&self.path).unwrap().free >> 20
    }

    /// Takes the last byte, as another program would.
    pub(crate) fn fill(&self) {
        let mut options = File::options();
        let mut file = options
            .create(true)
            .append(true)
            .open(self.path.join("other"))
            .unwrap();
        while file.write_all(&[1; 4 << 10]).is_ok() {}
        assert_eq!(disk::space(&self.path).unwrap().free, 0);
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        drop(self.holder.stdin.take());
        drop(self.holder.wait());
    }
}
