//! [`Outbox`]: a service that keeps acknowledged mails in memory, and hands them to another node.

use std::{
    collections::VecDeque,
    sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError},
    time::Duration,
};

use rivven_cluster::{
    WeakCluster,
    identity::Roles,
    lifecycle::Lifecycle,
    services::{Service, ServiceFuture, ServiceNode, ServiceReport},
    topics::NodeStatus,
    transport::{CallCtx, methods},
};
use tokio::{sync::Notify, time::sleep};

use super::{
    WORK,
    journal::{Item, Journal},
};

methods! {
    /// Queues mails.
    pub(super) Mail = 0x8102, "shop.mail", Client, 1 << 20 => 0, Vec<Item> => (), Roles::ANY;
}

pub(super) struct Outbox {
    journal: Journal,
    waiting: Mutex<VecDeque<Item>>,
    added: Notify,
    node: OnceLock<WeakCluster>,
}

impl Outbox {
    pub(super) fn new(journal: Journal) -> Self {
        Self {
            journal,
            waiting: Mutex::default(),
            added: Notify::new(),
            node: OnceLock::new(),
        }
    }

    fn waiting(&self) -> MutexGuard<'_, VecDeque<Item>> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn send(self: Arc<Self>, lifecycle: Lifecycle) {
        while lifecycle.resumed().await {
            if self.waiting().is_empty() {
                self.added.notified().await;
                // A mail waits a little, so that a stop always finds some.
                sleep(WORK).await;
            }
            while let Some(_work) = lifecycle.begin("mail") {
                let Some(mail) = self.waiting().pop_front() else {
                    break;
                };
                self.journal.work(mail, WORK / 10).await;
            }
        }
    }

    /// Gives `mails` to any node that takes work. Returns whether one has them.
    async fn pass(&self, mails: &Vec<Item>) -> bool {
        let Some(node) = self.node.get().and_then(WeakCluster::upgrade) else {
            return false;
        };
        let map = node.partitions().assignments();
        let others = map
            .nodes()
            .filter(|other| other.status == NodeStatus::Active && other.id() != node.node_id());
        for other in Vec::from_iter(others.map(|other| other.id())) {
            if node
                .call::<Mail>(other, mails, CallCtx::timeout(Duration::from_secs(1)))
                .await
                .is_ok()
            {
                return true;
            }
        }
        false
    }
}

impl Service for Outbox {
    fn name(&self) -> &'static str {
        "outbox"
    }

    fn start_on(self: Arc<Self>, node: &ServiceNode) -> Result<(), String> {
        self.node.get_or_init(|| node.into());
        node.router().serve(Mail, &self, async |outbox, mails| {
            outbox.waiting().extend(mails);
            outbox.added.notify_one();
            Ok(())
        });
        node.tasks().spawn(self.send(node.lifecycle()));
        Ok(())
    }

    fn report(&self) -> ServiceReport {
        ServiceReport::default()
    }

    fn hand_over(&self) -> ServiceFuture<'_, Vec<String>> {
        Box::pin(async {
            let mails = Vec::from_iter(self.waiting().drain(..));
            if mails.is_empty() || self.pass(&mails).await {
                return Vec::new();
            }
            self.waiting().extend(&mails);
            vec![format!("no other node has taken {} mails", mails.len())]
        })
    }

    fn can_resume(&self) -> bool {
        true
    }
}
