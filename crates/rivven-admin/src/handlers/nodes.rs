//! Registered nodes, their hash ring, and the settings of the cluster.

use std::collections::BTreeMap;

use hyper::StatusCode;
use rivven_cluster::{
    NodeId,
    topics::{PartitionMap, RingError, SettingKey},
};
use rivven_types::Explanation;

use super::{Call, listing::listing, operation::operation, paging::Paging, partitions::changed};
use crate::{
    api::{
        ChangedBody, ConfigureBody, NodeBody, NodesBody, RingBody, RingShareBody, SettingBody, SettingsBody,
        schema::Raw,
    },
    error::{Answer, ApiError, SVG, plain},
    query::field::Json,
};

/// Setting that is listed only while leaders of partitions have leases.
const LEADER_LEASE: &str = "leader-lease-ms";

operation! {
    /// List the registered nodes, with their zones, weights and numbers of replicas.
    Nodes {
        /// Page, in order of ids.
        paging: Paging<NodeId>,
    }
    GET "/v1/nodes" -> NodesBody;
    tag: Nodes, needs: View, cost: CORE_READ, etag: PartitionMap;
    respond: list
}

async fn list(Nodes { paging: page }: Nodes, call: Call) -> Answer {
    listing(call, async move |api, out| {
        let map = api.cluster.partitions().assignments();
        let mut out = page.begin(out);
        out.field("generation", &map.generation());
        out.list("nodes", nodes(&map, &page)).await;
        Ok(out.finish())
    })
    .await
}

fn nodes(map: &PartitionMap, page: &Paging<NodeId>) -> impl Iterator<Item = NodeBody> + Send {
    map.nodes().filter(|node| page.admits(&node.id())).map(|node| {
        let id = node.id();
        let said = &node.registration;
        let endpoints = said.endpoints.iter();
        NodeBody {
            node_id: id,
            status: node.status.as_str().to_owned(),
            zone: said.zone.clone(),
            weight: node.weight(),
            registered_weight: said.weight,
            endpoints: endpoints
                .map(|(name, addr)| (name.clone(), addr.to_string()))
                .collect(),
            address: said.addrs.quic.to_string(),
            instance_id: said.instance.to_string(),
            boot_epoch: said.boot_epoch.0,
            replicas: map.replicas_of(id),
            leaders: map.leaders_of(id),
        }
    })
}

operation! {
    /// Set the share of a node in replicas and leaders.
    SetWeight {
        /// Id of the node.
        id: NodeId,
        /// Share of replicas and leaders: 100 is normal, and 0 drains the node gradually.
        percent: u16,
    }
    PUT "/v1/nodes/{id}/weight" -> ChangedBody;
    tag: Nodes, needs: Manage, cost: CORE_WRITE, audit: "node.weight";
    answer: set_weight
}

async fn set_weight(request: SetWeight, call: Call) -> Result<ChangedBody, ApiError> {
    Ok(changed(
        call.cluster
            .partitions()
            .set_weight(request.id, Some(request.percent))
            .await?,
    ))
}

operation! {
    /// Restore the configured weight of a node.
    ResetWeight {
        /// Id of the node.
        id: NodeId,
    }
    DELETE "/v1/nodes/{id}/weight" -> ChangedBody;
    tag: Nodes, needs: Manage, cost: CORE_WRITE, audit: "node.weight";
    answer: reset_weight
}

async fn reset_weight(request: ResetWeight, call: Call) -> Result<ChangedBody, ApiError> {
    Ok(changed(
        call.cluster.partitions().set_weight(request.id, None).await?,
    ))
}

operation! {
    /// Read the shares of the active nodes in the hash ring.
    Ring
    GET "/v1/ring" -> RingBody;
    tag: Nodes, needs: View, cost: CORE_READ;
    answer: ring
}

async fn ring(_: Ring, call: Call) -> Result<RingBody, ApiError> {
    let ring = call.cluster.ring().map_err(no_ring)?.snapshot();
    let shares = ring.shares();
    let nodes = shares.iter().map(|(node, share)| RingShareBody {
        name: node.name().to_string(),
        weight: node.weight().as_percent(),
        share: *share,
    });
    Ok(RingBody {
        spec: ring.spec().number(),
        virtual_nodes: ring.virtual_nodes(),
        fingerprint: format!("{:016x}", ring.fingerprint()),
        nodes: nodes.collect(),
    })
}

operation! {
    /// Draw the hash ring.
    RingSvg
    GET "/v1/ring.svg" -> Raw as SVG;
    tag: Nodes, needs: View, cost: CORE_READ;
    respond: ring_svg
}

async fn ring_svg(_: RingSvg, call: Call) -> Answer {
    let ring = call.cluster.ring().map_err(no_ring)?.snapshot();
    Ok(plain(StatusCode::OK, SVG, ring.svg()))
}

fn no_ring(error: RingError) -> Explanation {
    Explanation::from_message(error.code(), &error.to_string())
}

operation! {
    /// List the settings of the cluster, with defaults and valid values.
    Settings
    GET "/v1/settings" -> SettingsBody;
    tag: Cluster, needs: View, cost: CORE_READ, etag: PartitionMap;
    answer: settings
}

async fn settings(_: Settings, call: Call) -> Result<SettingsBody, ApiError> {
    let map = call.cluster.partitions().assignments();
    let setting = |value: &str, is_default, values| SettingBody {
        value: value.to_owned(),
        is_default,
        values,
    };
    let own = map.settings().iter();
    let mut settings: BTreeMap<_, _> = own
        .map(|(key, value)| (key.to_owned(), setting(value, false, None)))
        .collect();
    // Known keys override the entry without valid values.
    let known =
        SettingKey::up_to(u32::MAX).filter(|key| key.name != LEADER_LEASE || map.leader_lease().is_some());
    settings.extend(known.map(|key| {
        let own = map.settings().get(key.name);
        let values = Some(key.values.to_owned());
        let setting = setting(
            map.effective().get(key.name).unwrap_or(key.default),
            own.is_none(),
            values,
        );
        (key.name.to_owned(), setting)
    }));
    Ok(SettingsBody { settings })
}

operation! {
    /// Change or unset settings of the cluster.
    Configure {
        /// Settings to change.
        body: Json<ConfigureBody>,
    }
    PATCH "/v1/settings" -> ChangedBody;
    tag: Cluster, needs: Manage, cost: CORE_WRITE, audit: "setting.change";
    answer: configure
}

async fn configure(Configure { body }: Configure, call: Call) -> Result<ChangedBody, ApiError> {
    let ConfigureBody { settings } = body.parse(r#"{"settings":{"moves-in-flight":"32"}}"#)?;
    Ok(changed(call.cluster.partitions().configure(settings).await?))
}
