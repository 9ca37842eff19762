//! `rivven-node debug`: writes the state of the cluster and of all its nodes to one archive.

mod answers;
mod archive;
mod contents;

use std::{
    io::{self, Write as _},
    path::{Path, PathBuf},
};

use clap::Args;
use rivven_cluster::{identity::date_text, monitoring::unix_ms};
use rivven_types::codes;

use self::{answers::Answers, contents::Contents};
use crate::cli::{
    args::ChangeArgs,
    failure::{Failure, not_written},
    output::{Output, shown},
    paths::is_standard,
};

/// Extensions of compressed files. They are refused as names of the archive, which is not compressed.
const COMPRESSED: [&str; 6] = ["gz", "tgz", "bz2", "xz", "zst", "zip"];

/// Arguments of `debug`.
#[derive(Clone, Debug, Args)]
pub(crate) struct DebugArgs {
    /// New tar file to write, or - for standard output. Default: rivven-debug-CLUSTER-TIME.tar.
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
    #[command(flatten)]
    ask: ChangeArgs,
}

pub(crate) fn run(args: &DebugArgs, out: &mut Output) -> Result<(), Failure> {
    let is_piped = args.out.as_deref().is_some_and(is_standard);
    if is_piped && out.is_terminal() {
        let cause = "an archive is not written to a terminal";
        let remedy = "name a file, or redirect the output, and leave out `-t` of ssh, docker or kubectl";
        return Err(Failure::new(codes::WRONG_USAGE, cause).with_remedy(remedy));
    }
    if let Some(file) = args.out.as_deref().filter(|_| !is_piped) {
        check_target(file)?;
    }
    let now_s = unix_ms() / 1_000;
    let answers = args.ask.ask(async |client| Answers::collect(client).await)?;
    let name = archive_name(&answers.status.cluster_id, now_s);
    let file = args.out.clone().unwrap_or_else(|| format!("{name}.tar").into());
    let contents = Contents::of(answers);
    let bytes = archive::pack(&name, &contents.files, now_s).map_err(|error| not_written(&file, &error))?;
    if is_piped {
        out.value(&bytes);
        // A write error can be ignored, because the archive also contains the list of missing parts.
        let _ = write!(io::stderr(), "{}", contents.missing_text());
        return Ok(());
    }
    archive::save(&bytes, &file)?;
    let result = serde_json::json!({ "file": file.to_string_lossy(), "missing": contents.missing });
    let missing = contents.missing_text();
    out.done(&result, format_args!("{missing}wrote {}", shown(&file)));
    Ok(())
}

/// Refuses an output file that already exists, or whose name suggests compression. Runs before any request to the
/// cluster.
fn check_target(file: &Path) -> Result<(), Failure> {
    if file.symlink_metadata().is_ok() {
        return Err(archive::exists(file));
    }
    let extension = file.extension().unwrap_or_default();
    if COMPRESSED.iter().any(|known| extension == *known) {
        let cause = format!(
            "{} is the name of a compressed file, but the archive is a plain tar file",
            file.display()
        );
        let remedy = "choose a name that ends in .tar";
        return Err(Failure::new(codes::WRONG_USAGE, cause).with_remedy(remedy));
    }
    Ok(())
}

/// Name of the archive and of its top folder. `cluster_id` comes from the network, so it is filtered to keep path
/// separators out of the name.
fn archive_name(cluster_id: &str, now_s: u64) -> String {
    let is_plain = |char: &char| char.is_ascii_alphanumeric() || *char == '-';
    let cluster: String = cluster_id.chars().filter(is_plain).collect();
    // Remove the colons, because tar treats a name with a colon as a file on another host.
    let time = date_text(now_s).replace(['-', ':'], "");
    format!("rivven-debug-{cluster}-{time}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_has_the_cluster_and_the_time_but_no_separators() {
        let name = archive_name("../7f-a0", 86_461);
        assert_eq!(name, "rivven-debug-7f-a0-19700102T000101Z");
    }
}
