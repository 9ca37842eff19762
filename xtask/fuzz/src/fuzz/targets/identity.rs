//! Fixed identities of the nodes in fuzz targets.

use rivven_transport::{BootEpoch, ClusterId, InstanceId, LocalIdentity};

pub(super) const CLUSTER: ClusterId = ClusterId::from_bytes([1; 16]);

pub(super) fn local(node: u64) -> LocalIdentity {
    LocalIdentity {
        cluster: CLUSTER,
        node,
        instance: InstanceId::from_bytes([2; 16]),
        boot_epoch: BootEpoch(5),
    }
}
