//! Data disk of a host: a file system in memory that can fill up. With root privileges it can also lose power, hang
//! and fail.

use std::{
    fs::{self, File},
    io::{self, Write as _},
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::Context as _;
use nix::errno::Errno;

use super::{
    Lasting,
    capability::Capability,
    namespaces::{command, run},
};

/// Size of the memory that stores the disk's blocks, beyond that of the disk, so that the file system fills up first.
const MEDIUM_SPARE_MB: u64 = 32;
/// Size of a block of the file systems.
const BLOCK: usize = 4096;
/// Sizes of the writes that fill a file system: large ones first, then single blocks.
const CHUNKS: [usize; 2] = [1 << 20, 4 << 10];

/// Commands that make every write block, and let it return.
const FREEZE: (&str, &str) = (r#"fsfreeze --freeze "$0""#, r#"fsfreeze --unfreeze "$0""#);

/// Mounted disk, which is unmounted on drop.
#[derive(Debug)]
pub struct Disk {
    mounted: PathBuf,
    /// File system in memory with the disk's blocks; `None` if the disk itself is a file system in memory.
    medium: Option<PathBuf>,
}

impl Disk {
    /// Creates an empty disk below `home`. Only written data uses memory.
    pub(super) fn new(home: &Path, capability: Capability, size_mb: u64) -> anyhow::Result<Self> {
        let mounted = home.join("disk");
        fs::create_dir(&mounted)?;
        if capability < Capability::Disks {
            mount_memory(&mounted, size_mb)?;
            return Ok(Self {
                mounted,
                medium: None,
            });
        }
        let medium = home.join("medium");
        fs::create_dir(&medium)?;
        mount_memory(&medium, size_mb + MEDIUM_SPARE_MB)?;
        let image = medium.join("image");
        File::create(&image)?.set_len(size_mb << 20)?;
        // No blocks are reserved for root, because the nodes run as root.
        run(command("mkfs.ext4 -q -b 4096 -m 0 -E lazy_itable_init=0,lazy_journal_init=0").arg(&image))?;
        let disk = Self {
            mounted,
            medium: Some(medium),
        };
        disk.mount()?;
        Ok(disk)
    }

    fn medium(&self) -> anyhow::Result<&Path> {
        let medium = self.medium.as_deref();
        medium.context("this disk has no medium that could fail; run as root")
    }

    fn mount(&self) -> anyhow::Result<()> {
        let image = self.medium()?.join("image");
        run(command("mount -o loop").arg(image).arg(&self.mounted)).map(drop)
    }

    /// Mount point of the disk.
    pub fn path(&self) -> &Path {
        &self.mounted
    }

    /// Free space according to `df`.
    pub fn free_bytes(&self) -> anyhow::Result<u64> {
        let table = run(command("df --block-size=1 --output=avail").arg(&self.mounted))?;
        Ok(table.lines().last().unwrap_or_default().trim().parse()?)
    }

    /// Simulates a power cut: all unsynced data is lost. No process may use the disk.
    pub fn lose_unsynced(&self) -> anyhow::Result<()> {
        self.refuse_writes()?;
        self.mount_again()
    }

    /// Makes all further writes of data and journal fail, including those of an unmount.
    pub fn refuse_writes(&self) -> anyhow::Result<()> {
        run(command("mount -o remount,abort").arg(&self.mounted)).map(drop)
    }

    /// Mounts the disk again, as a restart of the host does. No process may use the disk.
    pub fn mount_again(&self) -> anyhow::Result<()> {
        run(command("umount").arg(&self.mounted))?;
        self.mount()
    }

    /// Freezes the file system.
    pub fn hang(&self) -> anyhow::Result<Lasting> {
        Lasting::start(FREEZE, None, &self.mounted, Command::spawn)
    }

    /// Lets writes return only every 0.6 s.
    pub fn slow_down(&self) -> anyhow::Result<Lasting> {
        Lasting::start(FREEZE, Some((0.6, 0.001)), &self.mounted, Command::spawn)
    }

    /// Makes syncs fail. The kernel then makes the file system read-only.
    pub fn fail(&self) -> anyhow::Result<()> {
        Ok(fill(&self.medium()?.join("fault"))?)
    }

    /// Ends the fault and mounts the disk again, as a restart of the host does. No process may use the disk.
    pub fn mend(&self) -> anyhow::Result<()> {
        fs::remove_file(self.medium()?.join("fault"))?;
        self.mount_again()
    }

    /// Replaces the file system by an empty btrfs, which answers reads of a damaged block with `EIO`.
    pub fn format_with_checksums(&self) -> anyhow::Result<()> {
        let image = self.medium()?.join("image");
        let size = image.metadata()?.len();
        run(command("umount").arg(&self.mounted))?;
        // The kernel releases the loop device of the old file only later.
        fs::remove_file(&image)?;
        File::create(&image)?.set_len(size)?;
        run(command("mkfs.btrfs -q --mixed -d single -m single").arg(&image))
            .context("is `btrfs-progs` installed?")?;
        // Small files get blocks of their own too.
        run(command("mount -o loop,max_inline=0")
            .arg(image)
            .arg(&self.mounted))
        .map(drop)
    }

    /// Damages the first block of `file` on a disk [with checksums](Self::format_with_checksums). No process may write
    /// the file meanwhile.
    pub fn make_unreadable(&self, file: &Path) -> anyhow::Result<()> {
        File::open(file)?.sync_all()?;
        let mut wanted = fs::read(file)?;
        wanted.resize(BLOCK, 0);
        let image = File::options()
            .read(true)
            .write(true)
            .open(self.medium()?.join("image"))?;
        let mut block = vec![0; BLOCK];
        for at in (0..image.metadata()?.len()).step_by(BLOCK) {
            image.read_exact_at(&mut block, at)?;
            if block != wanted {
                continue;
            }
            image.write_all_at(b"bad sector", at)?;
            // Drops the file from the page cache.
            run(command("dd iflag=nocache count=0").arg(format!("if={}", file.display())))?;
            if fs::read(file).is_err_and(|error| error.raw_os_error() == Some(Errno::EIO as i32)) {
                return Ok(());
            }
            // The block belongs to a copy, or to an earlier version.
            image.write_all_at(&block, at)?;
        }
        anyhow::bail!("{} stays readable", file.display())
    }

    /// Fills the disk to its last block.
    pub fn fill(&self) -> io::Result<()> {
        fill(&self.mounted.join("ballast"))
    }

    /// Takes all but `left` of the free bytes, without writing them.
    pub fn fill_but(&self, left: u64) -> anyhow::Result<()> {
        let path = self.mounted.join("ballast");
        // The file needs some blocks for its extents.
        let bytes = self.free_bytes()?.saturating_sub(left.max(1 << 20));
        run(command(&format!("fallocate --length {bytes}")).arg(&path))?;
        if left == 0 {
            fill(&path)?;
        }
        Ok(())
    }

    /// Frees the space that [`Self::fill`] or [`Self::fill_but`] used.
    pub fn make_room(&self) -> io::Result<()> {
        fs::remove_file(self.mounted.join("ballast"))
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // Mounts that remain end with the mount namespace of this process.
        for path in [Some(&self.mounted), self.medium.as_ref()].into_iter().flatten() {
            let _ = run(command("umount").arg(path));
        }
    }
}

fn mount_memory(path: &Path, size_mb: u64) -> anyhow::Result<()> {
    run(command(&format!("mount -t tmpfs -o size={size_mb}m tmpfs")).arg(path)).map(drop)
}

/// Extends a file until it uses all free space.
fn fill(path: &Path) -> io::Result<()> {
    let mut file = File::options().create(true).append(true).open(path)?;
    for chunk in CHUNKS {
        let chunk = vec![0x5a; chunk];
        let full = loop {
            if let Err(error) = file.write_all(&chunk) {
                break error;
            }
        };
        if full.kind() != io::ErrorKind::StorageFull {
            return Err(full);
        }
        file.sync_all()?;
    }
    Ok(())
}
