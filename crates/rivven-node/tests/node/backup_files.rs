//! `rivven-node backup` with the files of earlier releases, and with unusual directories.

#[path = "../../../../tests/released/rows.rs"]
mod rows;

use std::fs::{self, File};

use crate::{
    record_backups::Site,
    streams::Shell,
    support::{fails, prints, program},
};

/// Files of the commands `snapshot save` and `records save` of release 0.1.4.
const RELEASE_0_1_4: &str = include_str!("../../../../tests/golden/44cb7210-backups.rows");
const RELEASE_0_1_5: &str = include_str!("../../../../tests/golden/ee99fb3e-backups.rows");

/// Unsigned output of `records save -`, with three records.
const STREAM: &[u8] = include_bytes!("../../../rivven-backup/tests/golden/1.stream");

/// Start of the paths of the files of the job in [`RELEASE_0_1_5`].
const JOB: &str = "0.1.5/job/2bf0fd4e-322d-459c-8eda-199bd173feaa-job";

#[test]
fn the_commands_of_earlier_releases_fail_and_name_backup() {
    for (words, hint) in [
        ("snapshot save file", "backup save FILE --only keys"),
        ("records restore dir", "backup save DIR --only records"),
    ] {
        let error = fails(&mut program(words.split(' ')), 2, "wrong-usage");
        assert!(error.contains(hint), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn files_of_earlier_releases_restore_and_unusual_directories_take_backups() {
    let site = Site::start(Shell::prepare(1)).await;
    site.produce("orders", 0..3);
    a_line_break_in_a_name_is_escaped(&site);
    #[cfg(target_os = "linux")]
    a_directory_that_cannot_be_synced_takes_backups(&site);

    rows::unpack(RELEASE_0_1_4, &site.path("0.1.4"));
    rows::unpack(RELEASE_0_1_5, &site.path("0.1.5"));
    fs::write(site.path("stream"), STREAM).unwrap();
    earlier_keys_restore(&site);
    earlier_records_restore(&site);
}

/// Options that restore keys into `data_dir`, with the certificates of the node.
fn into_node(site: &Site, data_dir: &str) -> String {
    let config = site.0.0.node(1).unwrap().spec().config.display();
    format!("--config {config} --data-dir {data_dir}")
}

fn earlier_keys_restore(site: &Site) {
    let of_job = format!("{JOB}-2027-01-09T180300Z-2-61.backup");
    for (release, file) in [("0.1.4", "0.1.4/cluster.backup"), ("0.1.5", of_job.as_str())] {
        let proven = format!("{file} --ca {release}/ca.pem");
        assert!(site.run(&format!("backup list {file}")).contains("all checked"));
        assert!(
            site.run(&format!("backup verify {proven}"))
                .contains("origin    proven")
        );
        assert!(
            site.run(&format!("kv export key/1 --backup {proven}"))
                .contains("value 1")
        );
        let data_dir = format!("{release}/data");
        let restored = site.run(&format!("backup restore {proven} {}", into_node(site, &data_dir)));
        assert!(restored.contains("NEW cluster"), "{restored}");
        let checked = site.run(&format!("check --data-dir {data_dir}"));
        assert!(checked.contains("the node can be started"), "{checked}");
        fails(
            &mut site.command(&format!("backup restore {proven}")),
            1,
            "backup-not-found",
        );
    }
}

fn earlier_records_restore(site: &Site) {
    let unsigned = "backup restore 0.1.4/saved-records orders --as refused --ca 0.1.4/ca.pem";
    fails(&mut site.command(unsigned), 1, "backup-not-signed");
    let as_keys = format!("backup restore stream --any-signer {}", into_node(site, "unused"));
    fails(&mut site.command(&as_keys), 1, "backup-not-found");

    let of_job = format!("{JOB}-records");
    for (topic, path, proof, count, last) in [
        ("unsigned", "0.1.4/saved-records", "--any-signer", 20, "record 19"),
        ("signed", of_job.as_str(), "--ca 0.1.5/ca.pem", 20, "record 19"),
        ("file", "stream", "--any-signer", 3, "soup"),
        ("pipe", "-", "--any-signer", 3, "soup"),
    ] {
        let run = |words: String| {
            prints(
                site.command(&words)
                    .stdin(File::open(site.path("stream")).unwrap()),
            )
        };
        assert!(run(format!("backup list {path}")).contains("orders"));
        assert!(run(format!("backup verify {path}")).contains("nothing is damaged"));
        run(format!(
            "backup restore {path} orders --as {topic} {proof} --set retention-time=unlimited --timeout 60s"
        ));
        let records = site.run(&format!("consume {topic} --exit"));
        assert_eq!(
            (records.lines().count(), records.lines().last()),
            (count, Some(last))
        );
    }
}

fn a_line_break_in_a_name_is_escaped(site: &Site) {
    // Windows has no such names.
    if cfg!(windows) {
        return;
    }
    let into_node = into_node(site, "NAME-data");
    for words in [
        "backup save NAME",
        "backup save NAME.backup --only keys",
        "backup list NAME",
        "backup verify NAME.backup",
        "backup restore NAME orders --as copy",
        &format!("backup restore NAME {into_node}"),
    ] {
        let shown = site.run(&words.replace("NAME", "a\nforged"));
        assert!(
            shown.contains(r"a\u{a}forged") && !shown.contains("\nforged"),
            "{words}: {shown}"
        );
    }
}

/// Some network file systems answer each sync of a directory with `EINVAL`, as strace does here.
#[cfg(target_os = "linux")]
fn a_directory_that_cannot_be_synced_takes_backups(site: &Site) {
    for (name, file, part) in [
        ("all", "", ""),
        ("keys", "/keys", " --only keys"),
        ("records", "", " orders"),
    ] {
        fs::create_dir(site.path(name)).unwrap();
        let dir = site.path(name).canonicalize().unwrap();
        let save = site.command(&format!("backup save {}{file}{part}", dir.display()));
        let mut traced = std::process::Command::new("strace");
        traced.args("-f -o trace -e trace=fsync -e inject=fsync:error=EINVAL -P".split(' '));
        traced.arg(&dir).arg(save.get_program()).args(save.get_args());
        traced.envs(save.get_envs().filter_map(|(name, value)| Some((name, value?))));
        prints(traced.current_dir(site.path("")));
        assert!(
            fs::read_to_string(site.path("trace"))
                .unwrap()
                .contains("INJECTED"),
            "{name}"
        );
        site.run(&format!("backup verify {name}{file}"));
    }
}
