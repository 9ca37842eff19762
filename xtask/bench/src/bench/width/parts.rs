//! All rows of the table, in parts. Each part begins with new processes.

use std::path::PathBuf;

use super::{
    load::{Keys, Load, OwnWork, Records, Work},
    nodes::Kind,
    row::{
        Feature, Fixture, Input,
        Interface::{self, Embedded, Http, Quic, Tcp},
        Row,
    },
    shared::FILLERS,
    sizes::{Sizes, Values},
    system::{Errand, Peer, Step},
};

const RUST: &[Interface] = &[Embedded, Tcp, Quic];
const RUST_AND_HTTP: &[Interface] = &[Embedded, Tcp, Quic, Http];
/// For the rows that take longest, and for those in which the carrier adds nothing to other rows.
const WITHOUT_QUIC: &[Interface] = &[Embedded, Tcp, Http];
const EMBEDDED_AND_TCP: &[Interface] = &[Embedded, Tcp];

const ETCD: &[Peer] = &[Peer::Etcd];
const ETCD_AND_ZOOKEEPER: &[Peer] = &[Peer::Etcd, Peer::ZooKeeper];
const JETSTREAM: &[Peer] = &[Peer::JetStream, Peer::JetStreamUnsynced];

/// Size of the rows that compare `rivven-node` with `etcdctl`.
const BY_COMMAND: &str = "command";

/// Number of keys with large values.
const LARGE_KEYS: usize = 16;

/// Bytes of the JSON of a typed key.
const COUNTER_BYTES: usize = 14;

/// `snapshot` is the path of a file that does not exist.
pub(super) fn all(sizes: &Sizes, seed: u64, snapshot: PathBuf) -> [Vec<Row>; 5] {
    let mut keys = reads_and_writes(sizes);
    keys.extend(coordination(sizes));
    keys.extend(errands(sizes, seed));
    keys.extend(large_values(sizes));
    let mut programs = states(sizes);
    programs.extend(calls(sizes));
    programs.extend(typed_data(sizes));
    [
        keys,
        bulk_keys(sizes, snapshot),
        records(sizes),
        programs,
        starts(sizes),
    ]
}

/// Row whose loads make ZooKeeper's code compiled, which takes far longer than a turn.
pub(super) fn zookeeper_warm_up(sizes: &Sizes) -> Row {
    let keys = ordinary_keys(sizes);
    let get = Work::Get {
        keys: keys.clone(),
        is_local: true,
    };
    let txn = |puts| Work::Txn {
        keys: keys.clone(),
        puts,
    };
    let put = Work::Put(keys.clone());
    let watch = Work::Watch {
        watchers: sizes.watchers,
        bytes: sizes.value,
    };
    // Java compiles only the paths that it has seen, so these are the loads of the rows.
    let loads = [
        Load::new(get, sizes.callers),
        Load::new(put.clone(), sizes.callers),
        Load::new(txn(2), sizes.contenders),
        Load::new(txn(sizes.hundred), sizes.contenders),
        Load::new(Work::Lock, sizes.contenders).over(sizes.contenders),
        Load::new(watch, 1).over(1 + sizes.watchers),
        Load::new(put.clone(), 1),
        Load::new(put, sizes.callers),
    ];
    let mut row = Row::new(Feature::Put, "warm-up").needs(Fixture::Keys(keys.clone()));
    for load in loads {
        row = row.load(&load, &[], &[Peer::ZooKeeper]);
    }
    row
}

/// ZooKeeper takes these keys too, so their names have no slash.
fn flat_keys(sizes: &Sizes, count: usize, bytes: usize) -> Keys {
    let prefix = format!("{}-{bytes}-", sizes.tag);
    Keys { prefix, count, bytes }
}

fn ordinary_keys(sizes: &Sizes) -> Keys {
    flat_keys(sizes, sizes.keys, sizes.value)
}

fn listed_keys(sizes: &Sizes, count: usize) -> Keys {
    Keys {
        prefix: format!("{}/{count}/", sizes.tag),
        count,
        bytes: sizes.value,
    }
}

const fn one_and_many(sizes: &Sizes) -> [(&'static str, usize); 2] {
    [("1 caller", 1), ("64 callers", sizes.callers)]
}

fn put_and_read(size: &'static str, keys: &Keys, callers: usize) -> [Row; 2] {
    let put = Load::new(Work::Put(keys.clone()), callers);
    let rows = [
        Row::new(Feature::Put, size).load(&put, RUST_AND_HTTP, ETCD_AND_ZOOKEEPER),
        Row::new(Feature::Read, size).load(&get(keys, false, callers), RUST_AND_HTTP, ETCD),
    ];
    rows.map(|row| row.needs(Fixture::Keys(keys.clone())))
}

fn get(keys: &Keys, is_local: bool, callers: usize) -> Load {
    let keys = keys.clone();
    Load::new(Work::Get { keys, is_local }, callers)
}

fn reads_and_writes(sizes: &Sizes) -> Vec<Row> {
    let keys = ordinary_keys(sizes);
    let row = |feature, size, load: Load| {
        let row = Row::new(feature, size).needs(Fixture::Keys(keys.clone()));
        row.load(&load, RUST_AND_HTTP, ETCD_AND_ZOOKEEPER)
    };
    let mut rows = Vec::new();
    for (size, callers) in one_and_many(sizes) {
        rows.extend(put_and_read(size, &keys, callers));
        rows.push(row(Feature::LocalRead, size, get(&keys, true, callers)));
    }
    for (size, puts) in [("2 puts", 2), ("100 puts", sizes.hundred)] {
        let keys = keys.clone();
        rows.push(row(
            Feature::Transaction,
            size,
            Load::new(Work::Txn { keys, puts }, 1),
        ));
    }
    rows
}

fn coordination(sizes: &Sizes) -> Vec<Row> {
    let row =
        |feature, size, load: Load| Row::new(feature, size).load(&load, RUST_AND_HTTP, ETCD_AND_ZOOKEEPER);
    let mut rows = Vec::new();
    for (size, watchers) in [("1 watcher", 1), ("200 watchers", sizes.watchers)] {
        let bytes = sizes.value;
        let load = Load::new(Work::Watch { watchers, bytes }, 1);
        rows.push(row(Feature::Watch, size, load.over(1 + watchers)));
    }
    rows.push(row(Feature::Lock, "uncontended", Load::new(Work::Lock, 1)));
    let contended = Load::new(Work::Lock, sizes.contenders).over(sizes.contenders);
    rows.push(row(Feature::HandOver, "16 contenders", contended));
    for (size, callers) in one_and_many(sizes) {
        rows.push(Row::new(Feature::Lease, size).load(&Load::new(Work::Lease, callers), RUST_AND_HTTP, ETCD));
    }
    rows
}

fn errands(sizes: &Sizes, seed: u64) -> [Row; 4] {
    let keys = ordinary_keys(sizes);
    let key = keys.key(0);
    let put = Errand::Put {
        key: key.clone(),
        value: Values::new(seed, keys.bytes).text(0),
    };
    let name = sizes.tag.clone();
    [
        Row::new(Feature::Put, BY_COMMAND).errand(put),
        Row::new(Feature::Read, BY_COMMAND)
            .errand(Errand::Get { key })
            .needs(Fixture::Keys(keys)),
        Row::new(Feature::Lock, BY_COMMAND).errand(Errand::Lock { name }),
        Row::new(Feature::Status, BY_COMMAND).errand(Errand::Status),
    ]
}

fn large_values(sizes: &Sizes) -> Vec<Row> {
    let rows = |(size, bytes)| put_and_read(size, &flat_keys(sizes, LARGE_KEYS, bytes), 1);
    let values = [("100 kB", sizes.large_value), ("1 MB", sizes.huge_value)];
    values.into_iter().flat_map(rows).collect()
}

fn bulk_keys(sizes: &Sizes, snapshot: PathBuf) -> Vec<Row> {
    let list = |size, keys: Keys| {
        let row = Row::new(Feature::List, size).needs(Fixture::Filled(keys.clone()));
        row.load(&Load::new(Work::List(keys), 1), RUST_AND_HTTP, ETCD)
    };
    let many = listed_keys(sizes, sizes.many);
    let errand = |feature, size, errand| {
        let row = Row::new(feature, size).needs(Fixture::Filled(many.clone()));
        row.bulk().errand(errand)
    };
    let prefix = || many.prefix.clone();
    let count = sizes.many;
    let bytes = sizes.value;
    let filling = |work| Load::new(work, 1).over(FILLERS);
    let imported = count / 10;
    let import = format!("kv import - --prefix {{new}}/ --expect {imported}");
    vec![
        list("100 keys", listed_keys(sizes, sizes.hundred)),
        list("100,000 keys", many.clone()).bulk(),
        errand(
            Feature::List,
            BY_COMMAND,
            Errand::List {
                prefix: prefix(),
                count,
            },
        ),
        errand(
            Feature::Export,
            "100,000 keys",
            Errand::Export { prefix: prefix() },
        ),
        errand(
            Feature::Snapshot,
            "100,000 keys",
            Errand::Snapshot { file: snapshot },
        ),
        // `etcdctl` imports nothing, so etcd gets transactions.
        Row::new(Feature::Import, "10,000 keys")
            .bulk()
            .script([(
                import,
                Input::Export {
                    count: imported,
                    bytes,
                },
            )])
            .load(
                &filling(Work::Fill {
                    count: imported,
                    bytes,
                }),
                &[],
                ETCD,
            ),
        Row::new(Feature::Fill, "100,000 keys").bulk().load(
            &filling(Work::Fill { count, bytes }),
            WITHOUT_QUIC,
            ETCD,
        ),
        Row::new(Feature::Delete, "100,000 keys").bulk().load(
            &filling(Work::Delete { count, bytes }),
            WITHOUT_QUIC,
            ETCD,
        ),
    ]
}

fn records(sizes: &Sizes) -> Vec<Row> {
    let mut rows = Vec::new();
    let bytes = sizes.record;
    for (size, callers) in one_and_many(sizes) {
        let topic = sizes.tag.clone();
        let row = Row::new(Feature::Append, size).needs(Fixture::Topic(topic.clone()));
        let load = Load::new(Work::Append { topic, bytes }, callers).over(1);
        rows.push(row.load(&load, RUST_AND_HTTP, JETSTREAM));
    }
    let tail = Load::new(Work::Tail { bytes }, 1).over(2);
    rows.push(Row::new(Feature::Tail, "1 kB").load(&tail, RUST_AND_HTTP, JETSTREAM));

    let backlog = |bytes| Records {
        topic: format!("{}-{bytes}", sizes.tag),
        count: sizes.many,
        bytes,
    };
    for (size, bytes) in [
        ("100,000 of 100 B", sizes.small_record),
        ("100,000 of 1 kB", bytes),
    ] {
        let records = backlog(bytes);
        let count = records.count;
        let produce = Row::new(Feature::Produce, size)
            .bulk()
            .needs(Fixture::Topic(records.topic.clone()))
            .leaves(Fixture::Backlog(records.clone()))
            .load(
                &Load::new(Work::Produce(records.clone()), 1),
                RUST_AND_HTTP,
                JETSTREAM,
            );
        rows.push(produce.script([(
            format!("produce {}", records.topic),
            Input::Records { count, bytes },
        )]));
        rows.push(consume(Row::new(Feature::CatchUp, size), &records, count));
        rows.push(consume(Row::new(Feature::Group, size), &records, count));
    }
    rows.push(consume(
        Row::new(Feature::JoinGroup, "1 record"),
        &backlog(sizes.small_record),
        1,
    ));

    for (size, partitions) in [("1 partition", 1), ("100 partitions", sizes.partitions)] {
        let create = format!("topic create {{new}} --partitions {partitions} --set min-in-sync-replicas=2");
        let first = format!("produce {{new}} -p {}", partitions - 1);
        let record = Input::Records { count: 1, bytes: 1 };
        let row = Row::new(Feature::CreateTopic, size).bulk();
        let row = row.script([(create, Input::Nothing), (first, record)]);
        rows.push(row.load(&Load::new(Work::CreateTopic { partitions }, 1), &[], JETSTREAM));
    }
    rows
}

/// Lets `row` read the first `count` of the `records`.
fn consume(row: Row, records: &Records, count: usize) -> Row {
    let topic = records.topic.clone();
    let is_in_group = row.feature != Feature::CatchUp;
    let group = if is_in_group { " --group {new}" } else { "" };
    let words = format!("consume {topic} -n {count}{group}");
    let interfaces = if is_in_group { RUST } else { RUST_AND_HTTP };
    let work = Work::Consume {
        topic: topic.clone(),
        count,
        is_in_group,
    };
    row.bulk()
        .needs(Fixture::Topic(topic))
        .needs(Fixture::Backlog(records.clone()))
        .load(&Load::new(work, 1), interfaces, JETSTREAM)
        .script([(words, Input::Nothing)])
}

fn own(work: OwnWork, callers: usize) -> Load {
    Load::new(Work::Own(work), callers)
}

fn states(sizes: &Sizes) -> Vec<Row> {
    let keys = ordinary_keys(sizes);
    let bytes = keys.bytes;
    let row = |feature, size| Row::new(feature, size).needs(Fixture::Keys(keys.clone()));
    let mut rows = Vec::new();
    for (size, callers) in one_and_many(sizes) {
        let command = own(OwnWork::StateCommand { bytes }, callers);
        let put = Load::new(Work::Put(keys.clone()), callers);
        rows.push(row(Feature::StateCommand, size).own(&command, ("our put", &put), EMBEDDED_AND_TCP));
        for (feature, name, is_local) in [
            (Feature::StateQuery, "our read", false),
            (Feature::LocalQuery, "our local read", true),
        ] {
            let query = own(OwnWork::StateQuery { bytes, is_local }, callers);
            let read = get(&keys, is_local, callers);
            rows.push(row(feature, size).own(&query, (name, &read), EMBEDDED_AND_TCP));
        }
    }
    rows
}

fn calls(sizes: &Sizes) -> Vec<Row> {
    let mut rows = Vec::new();
    for (size, callers) in one_and_many(sizes) {
        let row = Row::new(Feature::ShardCall, size).needs(Fixture::Shards);
        let base = ("call to a node", &own(OwnWork::NodeCall, callers));
        rows.push(row.own(&own(OwnWork::ShardCall, callers), base, RUST));
    }
    // Field names cost most in a list.
    for (size, callers, text_bytes, items) in [
        ("1 caller", 1, 16, 1),
        ("64 callers", sizes.callers, 16, 1),
        ("100 kB", 1, sizes.large_value, 1),
        ("1,000 structs", 1, 16, sizes.keys as u64),
    ] {
        let [typed, plain] = [true, false].map(|is_typed| {
            let work = OwnWork::Order {
                text_bytes,
                items,
                is_typed,
            };
            own(work, callers)
        });
        rows.push(Row::new(Feature::TypedCall, size).own(&typed, ("methods!", &plain), EMBEDDED_AND_TCP));
    }
    rows
}

fn typed_data(sizes: &Sizes) -> Vec<Row> {
    let keys = sizes.keys;
    let beside_puts = |row: Row, load: Load, name, callers| {
        let put = Load::new(Work::Put(flat_keys(sizes, keys, COUNTER_BYTES)), callers);
        row.own(&load, (name, &put), EMBEDDED_AND_TCP)
    };
    let mut rows = Vec::new();
    for (size, callers) in one_and_many(sizes) {
        for (row, work) in [
            (
                Row::new(Feature::Entity, size).needs(Fixture::Shards),
                OwnWork::EntityCall { entities: keys },
            ),
            (Row::new(Feature::TypedPut, size), OwnWork::TypedPut { keys }),
            (
                Row::new(Feature::TypedUpdate, size),
                OwnWork::TypedUpdate { keys },
            ),
        ] {
            rows.push(beside_puts(row, own(work, callers), "our put", callers));
        }
    }
    let callers = 4 * sizes.callers;
    let row = Row::new(Feature::Entity, "256 callers").needs(Fixture::Shards);
    let spread = own(OwnWork::EntityCall { entities: keys }, callers);
    rows.push(beside_puts(row, spread, "our put", callers));
    // Without shared writes, one entity could not exceed the puts of one caller.
    let hot = own(OwnWork::EntityCall { entities: 1 }, callers);
    let row = Row::new(Feature::Entity, "256 on one").needs(Fixture::Shards);
    rows.push(beside_puts(row, hot, "our lone put", 1));

    let mirror = own(
        OwnWork::Mirror {
            keys: sizes.many / 10,
        },
        1,
    );
    let watch = Work::Watch {
        watchers: 1,
        bytes: COUNTER_BYTES,
    };
    let base = ("our watch", &Load::new(watch, 1));
    rows.push(Row::new(Feature::Mirror, "10,000 keys").own(&mirror, base, EMBEDDED_AND_TCP));
    rows
}

fn starts(sizes: &Sizes) -> Vec<Row> {
    let follower = |size| {
        Row::new(Feature::StartFollower, size).steps(Kind::Program, &[Step::StopFollower], Step::Start)
    };
    vec![
        Row::new(Feature::Found, "3 nodes").steps(Kind::Program, &[Step::Wipe], Step::Start),
        follower("empty"),
        Row::new(Feature::StartAll, "after a kill").steps(Kind::Program, &[Step::KillAll], Step::Start),
        // No earlier row needs data, which `Step::Wipe` would remove.
        follower("100,000 keys").needs(Fixture::Filled(listed_keys(sizes, sizes.many))),
        Row::new(Feature::Init, "3 nodes").steps(Kind::Hosts, &[Step::Wipe], Step::Start),
        Row::new(Feature::Join, "a fourth node").steps(Kind::Hosts, &[Step::Wipe, Step::Start], Step::Join),
    ]
}

#[cfg(test)]
mod tests {
    use clap::ValueEnum as _;

    use super::*;

    #[test]
    fn every_feature_has_rows_whose_sizes_differ() {
        let rows = all(&Sizes::draw(1, false), 1, "snapshot".into()).concat();
        for feature in Feature::value_variants() {
            let of_feature = rows.iter().filter(|row| row.feature == *feature);
            let mut sizes = Vec::from_iter(of_feature.map(|row| row.size));
            sizes.sort_unstable();
            assert!(!sizes.is_empty(), "{feature}");
            assert!(
                sizes.windows(2).all(|pair| pair[0] != pair[1]),
                "{feature}: {sizes:?}"
            );
        }
    }
}
