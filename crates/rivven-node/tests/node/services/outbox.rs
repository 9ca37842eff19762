//! Service of another program, as `docs/services.md` shows it.

use std::sync::Mutex;

use rivven_cluster::HealthState;
use rivven_cluster::services::{BackupPart, Service, ServiceFinding, ServiceFuture, ServiceReport};

/// Mail that this node has accepted, and not yet sent.
#[derive(Default)]
pub(crate) struct Outbox {
    pub(crate) waiting: Mutex<Vec<String>>,
}

impl Service for Outbox {
    fn name(&self) -> &str {
        "outbox"
    }

    fn report(&self) -> ServiceReport {
        let waiting = self.waiting.lock().unwrap().len();
        let mut report = ServiceReport::with_columns(["queue", "waiting"]);
        report.rows.push(vec!["mail".into(), waiting.to_string()]);
        if waiting > 2 {
            let cause = format!("{waiting} mails wait");
            let finding = ServiceFinding::new("outbox-stuck", HealthState::Degraded, cause);
            report.findings.push(finding.with_remedy("check the mail server"));
        }
        report
    }

    fn backup(&self, _is_stale: bool) -> ServiceFuture<'_, Result<Vec<BackupPart>, String>> {
        let mails = self.waiting.lock().unwrap().join("\n");
        let part = BackupPart::new("mails", move |out| out.write_all(mails.as_bytes()));
        Box::pin(async { Ok(vec![part]) })
    }

    fn hand_over(&self) -> ServiceFuture<'_, Vec<String>> {
        // Calls to other nodes still work here. This service only warns of what it leaves behind.
        let waiting = self.waiting.lock().unwrap().len();
        let warning = (waiting > 0).then(|| format!("{waiting} mails were not sent"));
        Box::pin(async { Vec::from_iter(warning) })
    }

    fn close(&self) -> ServiceFuture<'_, ()> {
        Box::pin(async { self.waiting.lock().unwrap().clear() })
    }
}
