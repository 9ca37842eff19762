//! Tests of small files under failed syncs, kills and power cuts, and comparisons of real and simulated disks.

use std::io::{ErrorKind, Write};

use super::*;

/// Number of rounds; more if `RIVVEN_SWEEPS` is set, as by `cargo xtask ci --long`.
fn rounds() -> u64 {
    std::env::var_os("RIVVEN_SWEEPS").map_or(500, |_| 10_000)
}

#[test]
fn a_directory_whose_removal_is_lost_can_be_used_again() {
    for seed in 0..20 {
        let disk = SimulatedFiles::mount(seed);
        let dir = disk.path().join("data");
        create_dir(&dir).unwrap();
        remove_dir(&dir).unwrap();
        disk.cut_power();
        create_dir(&dir).unwrap();
        replace(&dir.join("file"), b"content", 0o600).unwrap();
    }
}

/// Increments a number in a file, as for a boot epoch; rewrites numbers of earlier processes before it trusts them.
#[test]
fn a_number_that_was_acknowledged_is_never_forgotten() {
    let mut failed = 0;
    for seed in 0..rounds() {
        let disk = SimulatedFiles::mount(seed);
        let path = disk.path().join("data/number");
        disk.fail_syncs(2 + seed % 5);
        let mut acknowledged = 0_u64;
        for life in 0..12 {
            let count = || -> io::Result<u64> {
                create_dir(&disk.path().join("data"))?;
                let before = if exists(&path)? {
                    read(&path, 20)?
                } else {
                    Vec::new()
                };
                let before: u64 = String::from_utf8(before).unwrap().parse().unwrap_or(0);
                replace(&path, (before + 1).to_string().as_bytes(), 0o600)?;
                Ok(before + 1)
            };
            if let Ok(number) = count() {
                assert!(number > acknowledged, "seed {seed}, life {life}: {number} again");
                acknowledged = number;
            }
            match (seed >> life) % 3 {
                0 => disk.cut_power(),
                1 => disk.kill(),
                _ => {}
            }
        }
        failed += disk.failed_syncs();
    }
    assert!(failed > rounds(), "only {failed} syncs failed");
}

/// Compares a large file with and without the second rule of this crate: rewriting what earlier processes left.
#[test]
fn a_large_file_survives_only_if_it_is_written_anew() {
    let mut lost = [0, 0];
    for (anew, lost) in [false, true].into_iter().zip(&mut lost) {
        for seed in 0..100 {
            let disk = SimulatedFiles::mount(seed);
            let path = disk.path().join("log");
            let bytes = vec![7; 5000];
            let file = File::create_new(&path, 0o600).unwrap();
            sync_dir(disk.path()).unwrap();
            (&file).write_all(&bytes).unwrap();
            disk.fail_syncs(1);
            file.sync().unwrap_err();
            disk.fail_syncs(0);
            assert_eq!(read(&path, 9000).unwrap(), bytes, "read from the cache");
            let again = File::change(&path).unwrap();
            if anew {
                // On a full disk, the file is rewritten in place instead of copied.
                disk.fill(seed % 2 == 0);
                assert_eq!(again.renew(&path).unwrap().is_some(), seed % 2 == 1);
            } else {
                again.sync().unwrap();
            }
            disk.cut_power();
            *lost += u32::from(read(&path, 9000).unwrap() != bytes);
        }
    }
    assert!(lost[0] > 90 && lost[1] == 0, "{lost:?}");
}

/// A log file is longer than its content. Rewriting it must keep the holes, or a nearly full disk could not take it.
#[test]
#[cfg(unix)]
#[cfg_attr(
    not(target_os = "linux"),
    ignore = "needs Linux: only there are holes detected"
)]
fn what_was_never_stored_takes_no_room_when_a_file_is_written_anew() {
    use std::os::unix::fs::MetadataExt;
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("sparse");
    let file = File::create_new(&path, 0o640).unwrap();
    file.set_len(32 << 20).unwrap();
    file.write_all_at(b"in the middle", 16 << 20).unwrap();
    let check = || {
        let metadata = std::fs::metadata(&path).unwrap();
        assert!(metadata.blocks() * 512 <= 1 << 20, "{} blocks", metadata.blocks());
        assert_eq!((metadata.len(), metadata.mode() & 0o777), (32 << 20, 0o640));
        let mut middle = [0; 13];
        File::open(&path)
            .unwrap()
            .read_exact_at(&mut middle, 16 << 20)
            .unwrap();
        assert_eq!(&middle, b"in the middle");
    };
    file.write_anew().unwrap();
    check();
    assert!(file.renew(&path).unwrap().is_some());
    check();
}

#[test]
fn names_are_lost_unless_they_are_renewed() {
    let mut lost = [0, 0];
    for (renewed, lost) in [false, true].into_iter().zip(&mut lost) {
        for seed in 0..20 {
            let disk = SimulatedFiles::mount(seed);
            let dir = disk.path();
            let old = disk.path().join("old");
            let new = disk.path().join("new");
            replace(&old, b"text", 0o600).unwrap();
            disk.fail_syncs(1);
            rename(&old, &new).unwrap_err();
            disk.fail_syncs(0);
            if renewed {
                renew_names(dir).unwrap();
            } else {
                sync_dir(dir).unwrap();
            }
            disk.cut_power();
            *lost += u32::from(!exists(&new).unwrap());
        }
    }
    assert!(lost[0] > 5 && lost[1] == 0, "{lost:?}");
}

/// Runs the same operations on a real and on a simulated disk and compares the results.
#[test]
fn a_simulated_disk_answers_as_a_real_one() {
    let real = tempfile::tempdir().unwrap();
    let simulated = SimulatedFiles::mount(1);
    let [real, simulated] = [real.path(), simulated.path()].map(|root| {
        let kind = |result: io::Result<()>| result.err().map(|error| error.kind());
        let dir = root.join("a/b");
        create_dir(&dir).unwrap();
        create_dir(&dir).unwrap();
        assert!(is_writable(&dir));
        assert!(!is_writable(&dir.join("none")));
        let file = dir.join("file");
        let new = File::create_new(&file, 0o600).unwrap();
        (&new).write_all(b"0123456789").unwrap();
        new.set_len(4).unwrap();
        new.set_len(6).unwrap();
        let mut answers = vec![
            kind(File::create_new(&file, 0o600).map(drop)),
            kind(File::open(&dir.join("none")).map(drop)),
            kind(File::open(&root.join("none/file")).map(drop)),
            kind(remove(&dir.join("none"))),
            kind(rename(&dir.join("none"), &file)),
        ];
        let locked = File::update(&file, 0o600).unwrap();
        locked.try_lock(false).unwrap();
        answers.push(
            File::update(&file, 0o600)
                .unwrap()
                .try_lock(false)
                .is_err()
                .then_some(ErrorKind::WouldBlock),
        );
        locked.unlock().unwrap();
        File::update(&file, 0o600).unwrap().try_lock(false).unwrap();
        let mut last = [9; 4];
        answers.push(kind(locked.read_exact_at(&mut last, 4)));
        replace(&dir.join("small"), b"text", 0o600).unwrap();
        renew_names(&dir).unwrap();
        let mut there = names(&dir).unwrap();
        there.sort();
        (
            answers,
            there,
            read(&file, 100).unwrap(),
            read(&file, 2).unwrap(),
            locked.size().unwrap(),
        )
    });
    assert_eq!(real, simulated);
    assert_eq!(
        (real.1, real.2),
        (vec!["file".to_owned(), "small".to_owned()], b"0123\0\0".to_vec())
    );
}

/// Accesses a simulated file without this crate. A success would hide missing syncs from all tests.
#[test]
fn simulated_files_cannot_be_accessed_without_this_crate() {
    let disk = SimulatedFiles::mount(1);
    assert!(std::fs::write(disk.path().join("file"), "text").is_err());
    let path = disk.path().join("file");
    drop(disk);
    assert_eq!(
        File::create_new(&path, 0o600).unwrap_err().kind(),
        ErrorKind::NotFound
    );
}

#[test]
fn a_full_disk_is_called_by_its_name_and_left_as_it_was() {
    let disk = SimulatedFiles::mount(1);
    let path = disk.path().join("file");
    replace(&path, b"old", 0o600).unwrap();
    disk.fill(true);
    assert!(is_full(&replace(&path, b"new", 0o600).unwrap_err()));
    assert_eq!(names(disk.path()).unwrap(), ["file"]);
    // Rewriting existing bytes works on a full disk.
    File::change(&path).unwrap().write_anew().unwrap();
    disk.fill(false);
    replace(&path, b"new", 0o600).unwrap();
    assert_eq!(read(&path, 9).unwrap(), b"new");
}

#[test]
fn a_large_file_is_rewritten_in_steps() {
    let syncs_of = |mib: usize, rewrite: fn(&File, &Path)| {
        let disk = SimulatedFiles::mount(1);
        let path = disk.path().join("large");
        let file = File::create_new(&path, 0o600).unwrap();
        file.write_all_at(&vec![7; mib << 20], 0).unwrap();
        let before = disk.counts().syncs;
        rewrite(&file, &path);
        disk.counts().syncs - before
    };
    let by_copy: fn(&File, &Path) = |file, path| assert!(file.renew(path).unwrap().is_some());
    let in_place: fn(&File, &Path) = |file, _| file.write_anew().unwrap();
    for rewrite in [by_copy, in_place] {
        assert_eq!(syncs_of(9, rewrite), syncs_of(1, rewrite) + 2);
    }
}

#[test]
fn a_large_file_is_synced_in_steps() {
    let disk = SimulatedFiles::mount(1);
    let file = File::create_new(&disk.path().join("large"), 0o600).unwrap();
    let before = disk.counts().syncs;
    let mut writer = PacedWriter::new(&file);
    for _ in 0..1_000 {
        writer.write_all(&[7; 1_000]).unwrap();
    }
    assert_eq!(disk.counts().syncs - before, 3);
    disk.fail_syncs(1);
    assert!(
        writer.write_all(&[7; 256 << 10]).is_err(),
        "a failed sync must not be ignored"
    );
}

#[test]
fn only_synced_pages_are_on_the_disk() {
    let mut file = Pages::synced(b"old".to_vec());
    file.write(0, b"new");
    assert_eq!(file.on_disk(), b"old");
    file.sync();
    assert_eq!(file.on_disk(), b"new");
}

#[test]
fn a_released_ballast_returns_its_space_except_the_part_that_is_kept() {
    let disk = SimulatedFiles::mount(1);
    SimulatedVolume::of(&[disk.path()]).set_size(10_000);
    let free = || space(disk.path()).unwrap().free;
    let ballast = Ballast::of(disk.path());
    ballast.hold(5_001).unwrap();
    assert_eq!(free(), 10_000, "a ballast leaves at least its own size free");
    ballast.hold(5_000).unwrap();
    assert_eq!(free(), 5_000);
    assert!(ballast.release(1_000));
    assert_eq!((ballast.held(), free()), (1_000, 9_000));
    assert!(!ballast.release(1_000));
    assert!(ballast.release(0));
    assert!(names(disk.path()).unwrap().is_empty());
}

#[test]
fn a_real_ballast_is_allocated_and_the_space_of_its_disk_is_known() {
    let dir = tempfile::tempdir().unwrap();
    let measured = space(dir.path()).unwrap();
    assert!(
        measured.free > 0 && measured.free <= measured.size,
        "{measured:?}"
    );
    assert!(space(&dir.path().join("missing")).is_err());
    let ballast = Ballast::of(dir.path());
    // `hold` would do nothing on a disk with ample space.
    ballast.grow_to(1 << 20).unwrap();
    assert_eq!(ballast.held(), 1 << 20);
    assert!(ballast.release(0));
    assert_eq!(ballast.held(), 0);
}

/// A node does this with its log at the first start after a kill.
#[test]
fn a_real_file_is_renewed_while_it_is_open_and_locked() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("log");
    let file = File::create_new(&path, 0o600).unwrap();
    file.try_lock(false).unwrap();
    file.write_all_at(b"kept", 0).unwrap();
    let renewed = file.renew(&path).unwrap().unwrap_or(file);
    assert!(File::open(&path).unwrap().try_lock(false).is_err());
    renewed.write_all_at(b" and new", 4).unwrap();
    renewed.unlock().unwrap();
    assert_eq!(read(&path, 99).unwrap(), b"kept and new");
}

#[test]
fn a_write_lands_at_its_offset_while_another_thread_reads_the_file() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("log");
    let file = File::create_new(&path, 0o600).unwrap();
    let expected = [7; 4_000];
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            for (offset, byte) in (0..).zip(expected) {
                file.write_all_at(&[byte], offset).unwrap();
            }
        });
        while !writer.is_finished() {
            file.read_at(&mut [0], 0).unwrap();
        }
    });
    assert_eq!(read(&path, 9_000).unwrap(), expected);
}

#[test]
fn only_a_bad_sector_counts_as_lost_bytes() {
    let disk = SimulatedFiles::mount(1);
    let path = disk.path().join("file");
    let is_lost = || is_unreadable(&read(&path, 9).unwrap_err());
    assert!(!is_lost(), "the file is missing");
    replace(&path, b"text", 0o600).unwrap();
    let volume = SimulatedVolume::of(&[disk.path()]);
    volume.exhaust_descriptors(true);
    assert!(!is_lost(), "the process has no file descriptor left");
    volume.exhaust_descriptors(false);
    disk.make_unreadable(&path, 0).unwrap();
    assert!(is_lost());
}

#[cfg(target_os = "linux")]
#[test]
fn a_directory_that_cannot_be_synced_is_no_error() {
    let unsyncable = Path::new("/proc");
    let refusal = std::fs::File::open(unsyncable).unwrap().sync_all().unwrap_err();
    assert_eq!(refusal.kind(), ErrorKind::InvalidInput);
    sync_dir(unsyncable).unwrap();
    assert!(sync_dir(&unsyncable.join("missing")).is_err());
}
