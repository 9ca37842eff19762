//! Registered nodes, their hash ring, and the settings of the cluster.

use std::collections::BTreeMap;

use hyper::StatusCode;
use rivven_cluster::{
    Cluster, NodeId,
    partition::LEVEL_2_KEYS,
    topics::{PartitionMap, SettingKey},
};

use super::{
    Params, Prepared, Raw, answer, answer_to, listing::listing, paging::PageQuery, partitions::changed,
    respond,
};
use crate::{
    api::{
        ChangedBody, ConfigureBody, NodeBody, NodesBody, RingBody, RingShareBody, SettingBody, SettingsBody,
    },
    error::plain,
};

pub(crate) fn list(params: &mut Params<'_>) -> Prepared<NodesBody> {
    let page = PageQuery::take(&mut params.query, "the id of a node")?;
    params.rules.shows_partition_map = true;
    listing(async move |api, out| {
        let map = api.cluster.partitions().assignments();
        let mut out = page.begin(out);
        out.field("generation", &map.generation());
        out.list("nodes", nodes(&map, &page)).await;
        Ok(out.finish())
    })
}

fn nodes(map: &PartitionMap, page: &PageQuery<NodeId>) -> impl Iterator<Item = NodeBody> + Send {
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

pub(crate) fn set_weight(params: &mut Params<'_>) -> Prepared<ChangedBody> {
    change_weight(params.id()?, Some(params.query.require_number("percent")?))
}

/// Resets the weight of a node to the configured one.
pub(crate) fn reset_weight(params: &mut Params<'_>) -> Prepared<ChangedBody> {
    change_weight(params.id()?, None)
}

fn change_weight(node: NodeId, percent: Option<u16>) -> Prepared<ChangedBody> {
    answer(async move |api| Ok(changed(api.cluster.partitions().set_weight(node, percent).await?)))
}

pub(crate) fn ring(_: &mut Params<'_>) -> Prepared<RingBody> {
    answer(async |api| {
        let ring = api.cluster.ring()?.snapshot();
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
    })
}

pub(crate) fn ring_svg(_: &mut Params<'_>) -> Prepared<Raw> {
    respond(async |api, _| {
        let ring = api.cluster.ring()?.snapshot();
        Ok(plain(StatusCode::OK, "image/svg+xml", ring.svg()))
    })
}

pub(crate) fn settings(cluster: &Cluster) -> SettingsBody {
    let map = cluster.partitions().assignments();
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
    let [lease] = LEVEL_2_KEYS;
    let level = if cluster.limits_clients() { u32::MAX } else { 2 };
    let known = SettingKey::up_to(level).filter(|key| key.name != lease.name || map.leader_lease().is_some());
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
    SettingsBody { settings }
}

pub(crate) fn configure(_: &mut Params<'_>) -> Prepared<ChangedBody, ConfigureBody> {
    answer_to(async |api, ConfigureBody { settings }| {
        Ok(changed(api.cluster.partitions().configure(settings).await?))
    })
}
