//! [`Copier`]: runs `backup.copy_program` after each scheduled backup.
//!
//! It runs beside the schedule, so a slow copy delays no backup.

use std::{io, path::PathBuf, process::Stdio, time::Duration};

use rivven_cluster::lifecycle::{BackupNote, BackupRun, VolumeError};
use tokio::{
    io::AsyncReadExt as _,
    process::{Child, Command},
    sync::watch,
    time::{sleep, timeout},
};

use crate::{backups::Backups, error::ArchiveError};

/// Delay before a failed copy is repeated.
const RETRY_INTERVAL: Duration = Duration::from_mins(1);

/// The program is killed after this time, or after the interval of the backups if that is longer.
const MIN_TIME_LIMIT: Duration = Duration::from_hours(6);

/// Number of bytes that are kept from the end of the program's error output.
const TAIL_BYTES: usize = 400;

/// Time for which that output is read after the program has ended. A process that it has left behind may keep it open.
const TAIL_TIME: Duration = Duration::from_millis(200);

pub(super) struct Copier {
    pub(super) program: PathBuf,
    pub(super) dir: PathBuf,
    pub(super) interval: Duration,
    pub(super) note: BackupNote,
    pub(super) backups: Backups,
}

impl Copier {
    /// Copies the directory whenever `saved`, the time of its newest backup, changes. Tells `report` of each result.
    pub(super) async fn run(self, mut saved: watch::Receiver<Option<u64>>, report: impl Fn(Option<String>)) {
        let mut copied_s = None;
        loop {
            // Without a backup, the volume may not be mounted, and a copy could empty the other site.
            let Ok(Some(saved_s)) = saved
                .wait_for(|saved_s| saved_s.is_some() && *saved_s != copied_s)
                .await
                .map(|found| *found)
            else {
                return;
            };
            if copied_s.is_none() && self.noted_s().await == Some(saved_s) {
                copied_s = Some(saved_s);
                continue;
            }
            let failure = self.copy().await.err();
            let program = self.program.display();
            let message = |cause| {
                format!("the copy program {program} has failed, and is repeated every minute: {cause}")
            };
            report(failure.as_ref().map(message));
            let mut run = BackupRun::now(failure);
            // The copy is as old as the backup in it.
            run.taken_s = saved_s;
            if let Err(cause) = self.note.store(&self.backups.kv, Some(&run)).await {
                tracing::warn!(cause, "the cluster has not learned of this copy");
            }
            match run.failure {
                Some(_) => sleep(RETRY_INTERVAL).await,
                None => {
                    tracing::info!(dir = %self.dir.display(), "backups copied");
                    copied_s = Some(saved_s);
                }
            }
        }
    }

    /// Time of the backup that was copied last before this process has started.
    async fn noted_s(&self) -> Option<u64> {
        let note = self.note.load(&self.backups.kv).await.ok()??;
        note.taken_s.filter(|_| note.failure.is_none())
    }

    async fn copy(&self) -> Result<(), String> {
        // A cluster without a quorum cannot tell, and needs its copy all the more.
        if let Err(ArchiveError::Volume(error)) = self.backups.check_volume(&self.dir, self.note.node).await
            && matches!(*error, VolumeError::Absent { .. })
        {
            return Err(error.to_string());
        }
        let mut command = Command::new(&self.program);
        command
            .arg(&self.dir)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::piped());
        let mut running = Running::start(command)
            .map_err(|error| format!("it cannot be started: {error}; name an executable file"))?;
        let child = &mut running.program;
        let mut output = child.stderr.take();
        let mut tail = Vec::new();
        let limit = self.interval.max(MIN_TIME_LIMIT);
        let ended = {
            let mut reading = std::pin::pin!(async {
                let mut piece = [0; TAIL_BYTES];
                while let Some(output) = &mut output
                    && let Ok(count @ 1..) = output.read(&mut piece).await
                {
                    tail.extend(piece.iter().take(count));
                    tail.drain(..tail.len().saturating_sub(TAIL_BYTES));
                }
            });
            let mut ending = std::pin::pin!(timeout(limit, child.wait()));
            tokio::select! {
                () = &mut reading => ending.await,
                ended = &mut ending => {
                    let _ = timeout(TAIL_TIME, reading).await;
                    ended
                }
            }
        };
        let cause = match ended {
            Ok(Ok(status)) if status.success() => return Ok(()),
            Ok(Ok(status)) => format!("it has ended with {status}"),
            Ok(Err(error)) => error.to_string(),
            Err(_) => format!("it was killed after {} h", limit.as_secs() / 3_600),
        };
        let tail = String::from_utf8_lossy(&tail);
        Err(match tail.trim() {
            "" => cause,
            tail => format!("{cause}, after writing \"{}\"", tail.escape_debug()),
        })
    }
}

/// The copy program. If this is dropped before the program has ended, it is killed with all processes that it has started.
/// Otherwise the children of a script would copy on, beside those of the next run.
struct Running {
    program: Child,
    /// Shell in the program's process group, which kills that group at the end of its input: when the node is killed.
    /// `None` on a system without a shell.
    #[cfg(unix)]
    keeper: Option<Child>,
}

impl Running {
    fn start(mut command: Command) -> io::Result<Self> {
        #[cfg(unix)]
        command.process_group(0);
        let program = command.kill_on_drop(true).spawn()?;
        Ok(Self {
            #[cfg(unix)]
            keeper: program.id().and_then(|group| start_keeper(group).ok()),
            program,
        })
    }
}

#[cfg(unix)]
fn start_keeper(group: u32) -> io::Result<Child> {
    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", "trap '' HUP TERM; read -r line; kill -s KILL 0"]);
    shell
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    shell.process_group(group.cast_signed()).spawn()
}

#[cfg(unix)]
impl Drop for Running {
    fn drop(&mut self) {
        use rustix::process::{Pid, Signal, kill_process_group};

        // Must precede the end of the keeper's input, which would kill what a finished program has left running.
        let _ = self.keeper.as_mut().map(Child::start_kill);
        // A program that has ended has no id, which another process may have taken since.
        let group = self
            .program
            .id()
            .and_then(|id| Pid::from_raw(id.try_into().ok()?));
        if let Some(Err(error)) = group.map(|group| kill_process_group(group, Signal::KILL)) {
            tracing::warn!(%error, "the processes of the copy program are not killed");
        }
    }
}

#[cfg(unix)]
#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_processes_of_the_program_end_with_the_node() {
        let mut command = Command::new("/bin/sh");
        command.args(["-c", "sleep 600 & wait"]).stdout(Stdio::piped());
        let mut running = Running::start(command).unwrap();
        // The death of the node closes this pipe.
        drop(running.keeper.as_mut().unwrap().stdin.take());
        // The output ends once no process has it open.
        let mut output = running.program.stdout.take().unwrap();
        let ended = timeout(Duration::from_mins(1), output.read(&mut [0])).await;
        assert_eq!(ended.unwrap().unwrap(), 0);
    }
}
