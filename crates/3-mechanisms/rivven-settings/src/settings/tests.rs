//! Tests of settings.

use super::*;

fn set(scope: Scope, key: &str, value: &str) -> Result<Settings, SettingError> {
    Settings::default().with(scope, &BTreeMap::from([(key.into(), Some(value.into()))]))
}

#[test]
fn every_default_is_a_value_and_the_one_that_holds() {
    let none = Settings::default();
    let defaults = Effective {
        replicas: Some(3),
        ..Effective::new(None, &none)
    };
    for key in Key::up_to(u32::MAX) {
        set(key.scope, key.name, key.default).unwrap();
        assert_eq!(defaults.get(key.name), Some(key.default));
    }
    let numbers = [
        (REBUILD_HOLD, defaults.rebuild_hold_ms()),
        (IN_FLIGHT, defaults.moves_in_flight() as u64),
        (IN_FLIGHT_PER_NODE, defaults.moves_in_flight_per_node() as u64),
        (IMBALANCE, defaults.leader_imbalance_percent()),
        (RETURN_HOLD, defaults.leader_return_hold_ms()),
    ];
    for (key, number) in numbers {
        assert_eq!(defaults.get(key), Some(number.to_string().as_str()), "{key}");
    }
    assert_eq!(defaults.in_sync(), InSyncRule::LiveReplica);
    assert!(defaults.rebuilds() && defaults.zones() == ZoneRule::Preferred);
}

/// Changing these texts makes replicas of different releases diverge, which stops some of them.
#[test]
fn what_a_key_takes_is_worded_as_in_every_release() {
    let texts: String = Key::up_to(0)
        .map(|key| format!("{}: {}\n", key.name, key.values))
        .collect();
    let hash = rivven_hashring::TopicKey::new(&texts).partition(0).0;
    assert_eq!(hash, 11_735_249_045_058_284_684, "{texts}");
}

/// Same for the keys of level 2, where the cluster has it.
#[test]
fn what_a_key_of_level_2_takes_is_worded_as_in_every_release() {
    let lease = Key::up_to(2).find(|key| key.level == 2).unwrap();
    assert_eq!(
        lease.values,
        "auto: a quarter more than the longest election timeout; 1 to 60000: if that is longer, how long a \
         leader acts after a quorum last confirmed it"
    );
    for (value, sound) in [("auto", true), ("60000", true), ("60001", false), ("0", false)] {
        assert_eq!(set(Scope::Cluster, lease.name, value).is_ok(), sound, "{value}");
    }
    assert!(set(Scope::Topic, lease.name, "auto").is_err());
}

#[test]
fn a_key_of_a_later_level_is_unknown_until_that_is_finalised() {
    let later = Key {
        level: 7,
        ..*Key::up_to(0).next().unwrap()
    };
    assert_eq!([6, 7].map(|level| Known::at(level).has(&later)), [false, true]);
}

#[test]
fn a_topic_overrides_the_cluster_and_falls_back_to_it() {
    let cluster = set(Scope::Cluster, MIN_IN_SYNC, "2").unwrap();
    let topic = set(Scope::Topic, MIN_IN_SYNC, "3").unwrap();
    let effective = |topic| Effective::new(topic, &cluster);
    assert_eq!(effective(None).min_in_sync(), 2);
    assert_eq!(effective(Some(&topic)).min_in_sync(), 3);
    let unset = BTreeMap::from([(MIN_IN_SYNC.into(), None)]);
    let topic = topic.with(Scope::Topic, &unset).unwrap();
    assert_eq!(topic, Settings::default());
    assert_eq!(effective(Some(&topic)).min_in_sync(), 2);
}

#[test]
fn what_cannot_be_set_is_refused() {
    let code = |scope, key: &str, value: &str| match set(scope, key, value) {
        Ok(_) => "ok",
        Err(SettingError::UnknownKey { .. }) => "unknown",
        Err(SettingError::InvalidValue { .. }) => "value",
        Err(SettingError::TooMuch { .. }) => "much",
    };
    for (scope, key, value, expected) in [
        (Scope::Cluster, REBUILD_HOLD, "0", "ok"),
        (Scope::Topic, REBUILD_HOLD, "0", "unknown"),
        (Scope::Cluster, "retention", "1", "unknown"),
        (Scope::Topic, MIN_IN_SYNC, "0", "value"),
        (Scope::Topic, MIN_IN_SYNC, "02", "value"),
        (Scope::Topic, MIN_IN_SYNC, "+2", "value"),
        (Scope::Topic, MIN_IN_SYNC, "99999999999999999999", "value"),
        (Scope::Topic, ZONES, "Hard", "value"),
        (Scope::Topic, "x-retention.ms", "anything", "ok"),
        (Scope::Topic, "x-Upper", "", "much"),
        (
            Scope::Topic,
            &format!("x-{}", "y".repeat(MAX_SETTING_KEY_LEN)),
            "",
            "much",
        ),
        (
            Scope::Topic,
            "x-y",
            &"z".repeat(MAX_SETTING_VALUE_LEN + 1),
            "much",
        ),
    ] {
        assert_eq!(code(scope, key, value), expected, "{key} = {value}");
    }
    let many = (0..=MAX_OWN_SETTINGS).map(|i| (format!("x-{i}"), Some(String::new())));
    assert!(Settings::default().with(Scope::Topic, &many.collect()).is_err());
}

#[test]
fn only_a_key_that_no_level_has_gets_the_advice_to_rename_it() {
    let text = |key: &str| SettingError::UnknownKey { key: key.into() }.to_string();
    assert!(text("retention").ends_with("x-"));
    assert!(text("retention-time").contains("needs a higher feature level"));
    assert!(text(REBUILD_HOLD).contains("settings set"));
}

#[test]
fn replicas_with_data_need_a_majority_unless_a_number_is_set() {
    let live = Settings::default();
    let reported = set(Scope::Cluster, IN_SYNC, "reported").unwrap();
    let one = BTreeMap::from([(MIN_IN_SYNC.into(), Some("1".into()))]);
    let lowered = reported.with(Scope::Cluster, &one).unwrap();
    let majority = set(Scope::Topic, MIN_IN_SYNC, MAJORITY).unwrap();
    let minimums = |topic, cluster| {
        [1, 2, 3, 4, 5].map(|replicas| {
            Effective::new(topic, cluster)
                .with_majority_of(replicas)
                .min_in_sync()
        })
    };
    assert_eq!(minimums(None, &reported), [1, 2, 2, 3, 3]);
    assert_eq!(minimums(Some(&majority), &lowered), [1, 2, 2, 3, 3]);
    assert_eq!(minimums(None, &lowered), [1; 5]);
    assert_eq!(minimums(None, &live), [1; 5]);
    assert_eq!(Effective::new(None, &reported).get(MIN_IN_SYNC), Some("1"));

    let change = BTreeMap::from([(MIN_IN_SYNC.into(), Some(MAJORITY.into()))]);
    let early = live.with_keys(Scope::Topic, &change, Known::at(MAJORITY_LEVEL - 1));
    assert_eq!(early.unwrap_err().code(), "invalid-setting");
}
