//! The recipe of `docs/operating/back-up.md` for a copy off the site, against a real S3 server.

use std::{
    fs,
    path::Path,
    process::{Command, Stdio},
    thread,
};

use anyhow::{Context as _, Result, ensure};

use super::site::{Site, VOLUME, until};

const S3: &str = "http://127.0.0.1:8333";
const USERS: &str = r#"{"identities": [{"name": "drill", "actions": ["Admin", "Read", "Write", "List"],
    "credentials": [{"accessKey": "drill", "secretKey": "drill-secret"}]}]}"#;

/// Text of every record, which must not be readable in the bucket.
const SECRET: &str = "confidential-order";

/// Number of records that each round adds, and the number of rounds whose copy is made during their save.
const RECORDS: u64 = 40_000;
const RACES: u64 = 3;

/// Times in seconds after which a copy is killed. The new records of a round need more than a minute on its link.
const KILLS_S: [u64; 3] = [1, 4, 15];

/// Returns a summary.
pub(super) fn run(mut site: Site, root: &Path, tools: &Path) -> Result<String> {
    let path = format!("{}:{}", tools.display(), std::env::var("PATH")?);
    site.variables = vec![
        ("PATH", path),
        ("RCLONE_CONFIG", site.path("rclone.conf").display().to_string()),
        ("no_proxy", "127.0.0.1".to_owned()),
        // rclone refuses this variable for a server without TLS.
        ("AWS_CA_BUNDLE", String::new()),
        ("ENDPOINT", S3.to_owned()),
        ("KEY_ID", "drill".to_owned()),
        ("SECRET_KEY", "drill-secret".to_owned()),
        ("PASSWORD", "kept elsewhere".to_owned()),
    ];
    fs::write(site.path("users.json"), USERS)?;
    fs::create_dir(site.path("bucket"))?;
    let mut server = Command::new(tools.join("weed"));
    server.args([
        "server",
        "-s3",
        "-s3.config=users.json",
        "-dir=bucket",
        "-ip=127.0.0.1",
        "-ip.bind=127.0.0.1",
    ]);
    server.args(["-master.volumeSizeLimitMB=256", "-volume.max=64"]);
    let mut server = server
        .current_dir(site.path(""))
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()?;
    let result = drill(&mut site, root);
    server.kill()?;
    server.wait()?;
    result
}

/// Commands of the block of the guide that contains `text`.
fn block(root: &Path, text: &str) -> Result<String> {
    let guide = fs::read_to_string(root.join("docs/operating/back-up.md"))?;
    let mut blocks = guide
        .split("```text\n")
        .skip(1)
        .filter_map(|rest| rest.split("```").next());
    Ok(blocks
        .find(|block| block.contains(text))
        .context("the guide lacks the commands")?
        .to_owned())
}

fn drill(site: &mut Site, root: &Path) -> Result<String> {
    let script = root.join("docs/operating/copy-off-site.sh").display().to_string();
    // The commands for the host run here.
    let setup = block(root, "[off-site]")?.replace("/etc/rivven/", "");
    let setup = format!("ssh() {{ shift; sh -ec \"$*\"; }}\n{setup}");
    until("the bucket exists", || site.shell(&setup))?;
    site.configure(&format!(
        "backup: {{ dir: {VOLUME}, keep: 3, copy_program: {script} }}"
    ))?;
    site.start()?;
    until("the topic is created", || {
        site.run("topic create orders --partitions 4")
    })?;
    site.run("kv put greeting hello")?;
    let lines = String::from_iter((0..RECORDS).map(|number| format!("{SECRET}-{number:0500}\n")));
    site.run_with("produce orders", &lines)?;
    site.set_day(1)?;
    until("the records are copied", || {
        let status = site.json("status")?;
        let notes = status["backups"].as_array().context("no notes")?;
        let taken_s = |kind: &str| notes.iter().find(|note| note["kind"] == kind)?["taken_s"].as_u64();
        let is_today = taken_s("records") > status["at_s"].as_u64().map(|now_s| now_s - 3_600);
        ensure!(is_today && taken_s("copy") >= taken_s("records"), "{status}");
        Ok(())
    })?;
    site.shell(&format!("! grep -rq {SECRET} bucket"))?;
    lose_and_restore(site, root)?;
    ensure!(site.count("orders")? == RECORDS, "records are missing");

    // From here on a job saves, so that each copy can begin during a save.
    let mut restored = Vec::new();
    site.configure("")?;
    site.kill(1)?;
    site.start()?;
    let mut saved = RECORDS;
    for day in 2..2 + RACES {
        site.set_day(day)?;
        until("the job succeeds", || {
            site.run(&format!("backup save {VOLUME} --keep 3"))
        })?;
        site.shell(&format!("{script} {VOLUME}"))?;
        site.run_with("produce orders", &lines)?;
        thread::scope(|scope| {
            // A copy of files that vanish meanwhile may fail. The site is lost before it is repeated.
            scope.spawn(|| drop(site.shell(&format!("sleep 0.{} && {script} {VOLUME}", 3 * (day - 2)))));
            site.run(&format!("backup save {VOLUME} --keep 3"))
        })?;
        lose_and_restore(site, root)?;
        let count = site.count("orders")?;
        ensure!(
            [saved, saved + RECORDS].contains(&count),
            "{count} records are back, of {saved} or more"
        );
        saved = count;
        restored.push(count);
    }
    let kills = kill_copies(site, root, &script, &lines)?;
    Ok(format!(
        "the site was lost {} times; copies made during a save gave {restored:?} records; {kills} copies were killed",
        2 + RACES
    ))
}

/// Kills copies over a slow link at ever later moments, and loses the site after the last. Returns their number.
fn kill_copies(site: &mut Site, root: &Path, script: &str, lines: &str) -> Result<usize> {
    // One version is kept, so no earlier one can stand in.
    let save = format!("backup save {VOLUME} --keep 1");
    until("the job succeeds", || site.run(&save))?;
    site.shell(&format!("{script} {VOLUME}"))?;
    let copied = site.count("orders")?;
    site.run_with("produce orders", lines)?;
    site.run(&save)?;
    for seconds in KILLS_S {
        // 137 is the status of a killed command.
        site.shell(&format!(
            "RCLONE_BWLIMIT=200k timeout -s KILL {seconds} {script} {VOLUME} || status=$?; [ \"${{status:-0}}\" = 137 ]"
        ))?;
        site.shell(&format!("rm -rf fetched; {}", fetch(root, "fetched")?))?;
        site.run("backup verify fetched --ca certs")
            .with_context(|| format!("the copy was killed after {seconds} s"))?;
    }
    lose_and_restore(site, root)?;
    let count = site.count("orders")?;
    ensure!(count == copied, "{count} of {copied} copied records are back");
    Ok(KILLS_S.len())
}

/// Commands of the guide that fetch the copy into `dir`.
fn fetch(root: &Path, dir: &str) -> Result<String> {
    Ok(block(root, "rclone copy")?.replace("/mnt/backups", dir))
}

fn lose_and_restore(site: &mut Site, root: &Path) -> Result<()> {
    site.lose_disks()?;
    site.shell(&format!("find {VOLUME} -mindepth 1 -delete"))?;
    site.shell(&fetch(root, VOLUME)?)?;
    site.restore(VOLUME)?;
    ensure!(site.run("kv get greeting")? == "hello", "the key is not back");
    Ok(())
}
