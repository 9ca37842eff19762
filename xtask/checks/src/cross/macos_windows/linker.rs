//! Links programs for the MSVC target without Microsoft's tools: with the `lld` that comes with Rust, and with the start
//! code and import libraries of MinGW.

use std::{
    fs,
    os::unix::fs::{PermissionsExt as _, symlink},
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context as _, Result, ensure};
use xtask_support::program::packages;

use super::Toolchain;

/// Packages of Debian 12. Only their libraries are used.
const DEBIAN: [&str; 2] = ["mingw-w64-x86-64-dev", "gcc-mingw-w64-x86-64-win32"];

const LIBRARIES: &str = "debian/usr/x86_64-w64-mingw32/lib";
const LIBGCC: &str = "debian/usr/lib/gcc/x86_64-w64-mingw32/12-win32/libgcc.a";

/// Replaces the C runtime of Microsoft with that of MinGW, which calls the same `ucrtbase.dll`.
const RUNTIME: &str = "-lldmingw -nodefaultlib:msvcrt -entry:mainCRTStartup -subsystem:console -debug:none \
                       mingw32.lib mingwex.lib ucrt.lib -include:___chkstk_ms";

/// Missing symbols, and the symbols that stand in for them.
const ALIASES: [(&str, &str); 4] = [
    ("__chkstk", "___chkstk_ms"),
    ("__image_base__", "__ImageBase"),
    // These two must exist, but nothing reads them.
    ("_fltused", "__ImageBase"),
    ("??_7type_info@@6B@", "__ImageBase"),
];

/// Linker and its libraries.
pub(super) struct Linker {
    lld: PathBuf,
    dir: PathBuf,
}

impl Linker {
    pub(super) fn install(toolchain: &Toolchain<'_>) -> Result<Self> {
        let dir = toolchain.target.join("mingw");
        packages::unpack(&dir, &[], &DEBIAN)?;
        let libraries = dir.join(LIBRARIES);
        let alias = |file: &str, name: &str| {
            let path = libraries.join(format!("{name}.lib"));
            if path.is_symlink() {
                Ok(())
            } else {
                symlink(file, path)
            }
        };
        // rustc asks for `kernel32.lib`, which MinGW calls `libkernel32.a`.
        for entry in fs::read_dir(&libraries)? {
            let file = entry?.file_name().to_string_lossy().into_owned();
            if let Some(name) = file.strip_prefix("lib").and_then(|rest| rest.strip_suffix(".a")) {
                alias(&file, name)?;
            }
        }
        // The crate libc asks for Microsoft's library of `printf`.
        alias("libucrt.a", "legacy_stdio_definitions")?;
        let lld = toolchain
            .dir
            .join("lib/rustlib/x86_64-unknown-linux-gnu/bin/rust-lld");
        Ok(Self { lld, dir })
    }

    /// Writes the program that rustc calls as its linker, and returns its path. The functions of the import library
    /// `preferred` replace those of the system.
    pub(super) fn script(&self, preferred: &Path) -> Result<PathBuf> {
        let preferred = preferred.display();
        let lld = self.lld.display();
        let dir = self.dir.display();
        let aliases = ALIASES.map(|(missing, present)| format!("'-alternatename:{missing}={present}'"));
        let aliases = aliases.join(" ");
        let text = format!(
            "#!/bin/sh\nexec '{lld}' -flavor link '{preferred}' \"$@\" '-libpath:{dir}/{LIBRARIES}' crt2.o \
             '{dir}/{LIBGCC}' {RUNTIME} {aliases}\n"
        );
        let path = self.dir.join("link");
        fs::write(&path, text)?;
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755))?;
        Ok(path)
    }

    /// Writes a DLL without code, whose only `export` has the form `Function=library.Function`, and beside it
    /// its import library.
    pub(super) fn forwarding_dll(&self, path: &Path, export: &str) -> Result<()> {
        let status = Command::new(&self.lld)
            .args(["-flavor", "link", "-dll", "-noentry", "-machine:x64"])
            .arg(format!("-out:{}", path.display()))
            .arg(format!("-export:{export}"))
            // lld refuses to run without an input.
            .arg(self.dir.join(LIBGCC))
            .status()
            .context("cannot run rust-lld")?;
        ensure!(status.success(), "cannot link {}", path.display());
        Ok(())
    }
}
