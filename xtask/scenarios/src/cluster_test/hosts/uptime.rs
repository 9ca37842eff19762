//! [`Uptime`]: a shift of the monotonic clock, with which timers see a long pause.

use std::{
    fs::{self, File},
    io,
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
};

use super::namespaces::{command, run};

/// Shift of the monotonic clock that several processes share. Their wall clocks are those of their hosts.
#[derive(Debug)]
pub struct Uptime {
    library: PathBuf,
    shift: PathBuf,
}

impl Uptime {
    /// Compiles the library into `dir`, with the C compiler that links Rust programs.
    pub fn new(dir: &Path) -> anyhow::Result<Self> {
        let uptime = Self {
            library: dir.join("uptime.so"),
            shift: dir.join("uptime"),
        };
        let source = dir.join("uptime.c");
        fs::write(&source, include_str!("uptime.c"))?;
        fs::write(&uptime.shift, 0_i64.to_ne_bytes())?;
        run(command("cc -O2 -shared -fPIC -o")
            .args([&uptime.library, &source])
            .arg("-ldl"))?;
        Ok(uptime)
    }

    /// Assignments of a shell that make a program follow the shift.
    pub fn variables(&self) -> String {
        let library = self.library.display();
        let shift = self.shift.display();
        format!("UPTIME_FILE='{shift}' LD_PRELOAD='{library}':$LD_PRELOAD")
    }

    /// Sets the shift. It must not fall, and the processes must be suspended.
    pub fn set(&self, seconds: i64) -> io::Result<()> {
        // In place, because the processes have mapped the file.
        let file = File::options().write(true).open(&self.shift)?;
        file.write_all_at(&seconds.to_ne_bytes(), 0)
    }
}
