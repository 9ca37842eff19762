//! `cargo xtask wine`: links `rivven-node` and the example `hello` for Windows, and starts the first under Wine.

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use anyhow::{Context as _, Result, ensure};
use cargo_metadata::MetadataCommand;
use xtask_support::program::packages;

use super::{Toolchain, WINDOWS, linker::Linker};

/// Packages of Debian 12, which has Wine 8.
const DEBIAN: [&str; 4] = ["wine64", "libwine", "libunwind8", "libz-mingw-w64"];

/// Directory of the DLLs of Windows.
const SYSTEM: &str = "prefix/drive_c/windows/system32";

/// Time limit of a program in seconds. The first one also waits until Wine has made its drive `C:`.
const LIMIT_SECONDS: &str = "300";

/// Replacements in `src/windows.rs` of quinn-udp. Wine 8 refuses to read `IPV6_V6ONLY` of an IPv4 socket, and has no
/// options for ECN, so no QUIC endpoint would start.
const QUINN_UDP_EDITS: [(&str, &str); 3] = [
    (
        "if rc == -1 {\n                return Err",
        "if rc == -1 && is_ipv6 {\n                return Err",
    ),
    ("WinSock::IP_RECVECN,", "WinSock::IP_PKTINFO,"),
    ("WinSock::IPV6_RECVECN,", "WinSock::IPV6_PKTINFO,"),
];

/// `hello` runs only on request: on a busy machine Wine delays packets so much that its nodes may elect no leader.
pub(crate) fn main(root: &Path, runs_hello: bool) -> Result<()> {
    let toolchain = Toolchain::install(root)?;
    let linker = Linker::install(&toolchain)?;
    let wine = Wine::install(&toolchain.target.join("wine"), &linker)?;
    let built = build(
        &toolchain,
        &linker.script(&wine.dir.join(SYSTEM).join("unlock.lib"))?,
    )?;
    wine.check(
        &built.join("rivven-node.exe"),
        &["--version"],
        env!("CARGO_PKG_VERSION"),
    )?;
    println!("rivven-node and hello link for {WINDOWS}, and rivven-node starts under Wine");
    if !runs_hello {
        return Ok(());
    }
    // `hello` does not stop its nodes, so its second run recovers their logs as after a kill.
    for _ in 0..2 {
        wine.check(
            &built.join("examples/hello.exe"),
            &[],
            "node 3 reads Some(\"hello\")",
        )?;
    }
    Ok(())
}

/// Builds both programs, and returns their directory.
fn build(toolchain: &Toolchain<'_>, linker: &Path) -> Result<PathBuf> {
    let quinn_udp = edited_quinn_udp(toolchain)?;
    let status = toolchain
        .cargo("build")
        .args(["-p", "rivven-node", "--bin", "rivven-node"])
        .args(["-p", "rivven-cluster", "--example", "hello"])
        .args(["--target", WINDOWS])
        // Unlike `patch`, this leaves the lock file alone.
        .args(["--config", &format!("paths=['{}']", quinn_udp.display())])
        .env("CARGO_TARGET_X86_64_PC_WINDOWS_MSVC_LINKER", linker)
        .status()
        .context("cannot run the cargo of conda-forge")?;
    ensure!(
        status.success(),
        "rivven-node or hello does not build for {WINDOWS}"
    );
    Ok(toolchain.target.join(WINDOWS).join("debug"))
}

/// Copies quinn-udp into the target directory with [`QUINN_UDP_EDITS`], unless it is there, and returns the copy.
fn edited_quinn_udp(toolchain: &Toolchain<'_>) -> Result<PathBuf> {
    let metadata = MetadataCommand::new()
        .current_dir(toolchain.root)
        .other_options(["--filter-platform", WINDOWS].map(str::to_owned))
        .exec()?;
    let package = metadata
        .packages
        .iter()
        .find(|package| package.name == "quinn-udp");
    let package = package.context("quinn-udp is no dependency")?;
    let copy = toolchain.target.join(format!("quinn-udp-{}", package.version));
    if copy.exists() {
        return Ok(copy);
    }
    let source = package.manifest_path.with_file_name(".");
    let mut text = fs::read_to_string(source.join("src/windows.rs"))?;
    for (old, new) in QUINN_UDP_EDITS {
        ensure!(
            text.contains(old),
            "quinn-udp {} lacks `{old}`; adapt QUINN_UDP_EDITS in {}",
            package.version,
            file!()
        );
        text = text.replacen(old, new, 1);
    }
    let unfinished = tempfile::tempdir_in(&toolchain.target)?;
    let edited = unfinished.path().join("quinn-udp");
    let copied = Command::new("cp").arg("-R").arg(&source).arg(&edited).status()?;
    ensure!(copied.success(), "cannot copy {source}");
    fs::write(edited.join("src/windows.rs"), text)?;
    fs::rename(edited, &copy)?;
    Ok(copy)
}

/// Wine with a server of its own.
struct Wine {
    dir: PathBuf,
    /// Working directory of the programs.
    work: tempfile::TempDir,
}

impl Wine {
    fn install(dir: &Path, linker: &Linker) -> Result<Self> {
        packages::unpack(dir, &[], &DEBIAN)?;
        // Wine would prefer this script to `WINESERVER`, and the script knows only the installed server.
        let script = dir.join("debian/usr/lib/wine/wineserver");
        if script.exists() {
            fs::remove_file(script)?;
        }
        let system = dir.join(SYSTEM);
        fs::create_dir_all(&system)?;
        // Debian copies this DLL only when the package is installed.
        fs::copy(
            dir.join("debian/usr/x86_64-w64-mingw32/lib/zlib1.dll"),
            system.join("zlib1.dll"),
        )?;
        // Rust takes its randomness from a DLL that Wine 8 lacks.
        let random = system.join("bcryptprimitives.dll");
        linker.forwarding_dll(&random, "ProcessPrng=advapi32.SystemFunction036")?;
        // Rust unlocks a file twice, and Wine 8 answers the second call with another error than Windows. This function
        // only returns a value that means success, so a lock lasts until its file is closed.
        linker.forwarding_dll(
            &system.join("unlock.dll"),
            "UnlockFile=kernel32.GetCurrentProcessId",
        )?;
        let work = tempfile::tempdir_in(dir)?;
        let dir = dir.to_owned();
        Ok(Self { dir, work })
    }

    /// Checks that `program` succeeds in time, and that its output contains `expected`.
    fn check(&self, program: &Path, arguments: &[&str], expected: &str) -> Result<()> {
        // A pipe would stay open until the services of Wine have ended.
        let log = self.dir.join("output");
        let file = fs::File::create(&log)?;
        let status = self
            .command("wine64")
            .arg(program)
            .args(arguments)
            .stdout(file.try_clone()?)
            .stderr(file)
            .status()?;
        // The server keeps the ports of a program for a while after its end.
        self.stop();
        let output = String::from_utf8_lossy(&fs::read(log)?).into_owned();
        print!("{output}");
        let name = program.display();
        ensure!(
            status.success(),
            "{name} failed under Wine, or took over {LIMIT_SECONDS} s: {status}"
        );
        ensure!(output.contains(expected), "{name} did not print `{expected}`");
        Ok(())
    }

    /// Ends the server of this prefix and all its programs.
    fn stop(&self) {
        for option in ["--kill", "--wait"] {
            drop(self.command("wineserver64").arg(option).status());
        }
    }

    fn command(&self, name: &str) -> Command {
        let programs = self.dir.join("debian/usr/lib/wine");
        let mut command = Command::new("timeout");
        command
            .args(["--signal=KILL", LIMIT_SECONDS])
            .arg(programs.join(name))
            .env(
                "LD_LIBRARY_PATH",
                self.dir.join("debian/usr/lib/x86_64-linux-gnu"),
            )
            .env("WINELOADER", programs.join("wine64"))
            .env("WINESERVER", programs.join("wineserver64"))
            .env("WINEPREFIX", self.dir.join("prefix"))
            .env("WINEDEBUG", "-all,err+module")
            // Without this, Wine offers to download .NET and a browser, and adds entries to the user's menus.
            .env("WINEDLLOVERRIDES", "mscoree,mshtml,winemenubuilder.exe=")
            .env_remove("DISPLAY")
            .stdin(Stdio::null())
            .current_dir(self.work.path());
        command
    }
}
