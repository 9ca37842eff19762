//! etcd, ZooKeeper and NATS JetStream: how they are found and started, and a lean client for each.

pub(super) mod etcd;
pub(super) mod installed;
pub(super) mod jetstream;
pub(super) mod reference;
pub(super) mod tasks;
pub(super) mod tls;
pub(super) mod zookeeper;
