//! [`Volume`]: a small file system that a test can fill.

use std::{
    fs::File,
    io::{Read as _, Write as _},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

use rivven_cluster::disk;

/// File system in memory or in an image. It is mounted in the namespace of a process that ends with its input.
pub(crate) struct Volume {
    holder: Child,
    pub(crate) path: PathBuf,
    /// Path of the volume in the namespace of the holder.
    mount_point: PathBuf,
}

impl Volume {
    /// Mounts a volume over `dir`, which other processes still see. `None` if the system forbids that.
    pub(crate) fn mount(dir: &Path, mib: u64) -> Option<Self> {
        let mount = format!("mount -t tmpfs -o size={mib}m tmpfs \"$0\"");
        let namespaces = [&["--mount"][..], &["--user", "--map-root-user", "--mount"]];
        namespaces
            .into_iter()
            .find_map(|namespaces| Self::hold(dir, namespaces, &mount))
    }

    /// Makes an image in `dir` with the command `format`, and mounts it over `dir`. Panics if the system forbids that.
    pub(crate) fn mount_image(dir: &Path, mib: u64, format: &str) -> Self {
        let image = "\"$0/image\"";
        let mount = format!(
            "truncate -s {mib}M {image} && {format} {image} >/dev/null && mount -o loop {image} \"$0\""
        );
        let volume = Self::hold(dir, &["--mount"], &mount);
        volume.unwrap_or_else(|| panic!("this needs root, a loop device, and `{format}`"))
    }

    fn hold(dir: &Path, namespaces: &[&str], mount: &str) -> Option<Self> {
        let script = format!("{mount} && echo && exec cat");
        let mut command = Command::new("unshare");
        command.args(namespaces).args(["sh", "-c", &script]).arg(dir);
        let holder = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .ok()?;
        let mut volume = Self {
            path: format!("/proc/{}/root{}", holder.id(), dir.display()).into(),
            holder,
            mount_point: dir.to_owned(),
        };
        volume.holder.stdout.take()?.read_exact(&mut [0]).ok()?;
        Some(volume)
    }

    /// Runs a shell script in the root of the volume. Needs root.
    pub(crate) fn run(&self, script: &str) {
        let mut command = Command::new("nsenter");
        command.args(["--mount", "--target", &self.holder.id().to_string()]);
        command.args(["sh", "-c", &format!("cd \"$0\" && {script}")]);
        let output = command.arg(&self.mount_point).output().unwrap();
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{script}: {errors}");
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
