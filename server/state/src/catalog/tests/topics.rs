//! Topics, and their partitions.

use quipu_formats::stored::{AlterTopic, ChangeTopic, ChangeTopicDefaults, CreateTopic, change_topic::Change};
use quipu_protocol::TopicName;

use super::*;

impl Story {
    /// Returns true if it has changed something, or the message of the refusal.
    fn change_topic(&mut self, id: u64, change: Change) -> Result<bool, String> {
        let version = self.catalog.version();
        match self.apply(Command::ChangeTopic(ChangeTopic { change: Some(change), id, ..ChangeTopic::default() })) {
            Outcome::TopicChanged(response) => Ok(response.changed),
            Outcome::Error(error) if version == self.catalog.version() => Err(error.message),
            other => panic!("{other:?}"),
        }
    }

    fn alter_topic(&mut self, partitions: u32, policy: &str) -> Result<bool, String> {
        let (setting, mut change) = (
            quipu_protocol::LOG_SETTINGS.iter().find(|setting| setting.name == "cleanup_policy").unwrap(),
            Default::default(),
        );
        setting.alter(&mut change, setting.parse(policy).expect("a policy"));
        let request = AlterTopic { name: "t".into(), partitions, change: Some(change), ..Default::default() };
        self.change_topic(self.id("t/0").get(), Change::Alter(request))
    }
}

fn topic(name: &str, partitions: u32) -> Change {
    let config = v1::LogConfig {
        replicas: Some(1),
        max_batch_bytes: Some(1 << 20),
        retention_ms: Some(5),
        ..Default::default()
    };
    Change::Create(CreateTopic { name: name.into(), partitions, config: Some(config), ..Default::default() })
}

#[test]
fn only_a_repeat_of_its_creation_has_created_a_topic() {
    let mut story = Story::founded(3);
    assert_eq!([1, 1, 2].map(|id| story.change_topic(id, topic("t", 2))), [Ok(true), Ok(true), Ok(false)]);
    assert!(story.change_topic(3, topic("t", 3)).unwrap_err().contains("exists with other settings"));
    assert_eq!(story.catalog.count(), 2);
}

#[test]
fn topic_is_spread_although_one_node_is_empty() {
    let mut story = Story::founded(2);
    story.change_topic(1, topic("old", 20)).unwrap();
    story.register(3, 30, 1, 1, "n3:1");
    story.change_topic(2, topic("t", 3)).unwrap();
    assert_eq!(["t/0", "t/1", "t/2"].map(|log| nodes_of(&story.log(log).wanted)), [[3], [1], [2]]);
}

#[test]
fn two_named_nodes_get_a_third_one_but_a_single_one_is_refused() {
    let mut story = Story::founded(4);
    let on_nodes = |name: &str, partitions: &[&[u64]]| {
        let placement = partitions.iter().map(|nodes| v1::PartitionNodes { nodes: nodes.to_vec() }).collect();
        Change::Create(CreateTopic {
            name: name.into(),
            partitions: partitions.len().try_into().unwrap(),
            config: Some(v1::LogConfig { max_batch_bytes: Some(1 << 20), ..Default::default() }),
            placement,
            ..Default::default()
        })
    };
    story.change_topic(1, on_nodes("t", &[&[4, 2], &[4, 2], &[3, 2, 1]])).unwrap();
    let placed = ["t/0", "t/1", "t/2"].map(|log| nodes_of(&story.log(log).wanted));
    assert_eq!(placed, [[4, 2, 1], [4, 2, 3], [3, 2, 1]]);
    for nodes in [&[1][..], &[1, 1], &[1, 9]] {
        assert!(story.change_topic(2, on_nodes("u", &[nodes])).unwrap_err().contains("different nodes"), "{nodes:?}");
    }
}

#[test]
fn topics_and_logs_never_share_a_name() {
    let mut story = Story::founded(1);
    story.created("a", 1);
    story.created("b/7", 1);
    story.change_topic(1, topic("t", 1)).unwrap();
    for name in ["a", "b", "_audit", ".."] {
        assert!(story.change_topic(2, topic(name, 2)).is_err(), "{name}");
    }
    for name in ["t", "t/1"] {
        assert!(matches!(story.create(name, 1, &[]), Outcome::Error(_)), "{name}");
    }
    let id = story.id("t/0");
    assert!(
        matches!(story.apply(alter_log(id, Default::default())), Outcome::Error(error) if error.message.contains("quipu topic"))
    );
    story.apply(delete_log(id, &"t/0".parse().unwrap()));
    assert!(story.catalog.topic("t").unwrap().id() > id, "a deleted partition is replaced");
    assert_eq!(story.catalog.topics().iter().map(|topic| topic.name.as_str()).collect::<Vec<_>>(), ["a", "t"]);
}

#[test]
fn compacted_topic_has_no_retention_in_old_or_new_partitions() {
    let mut story = Story::founded(1);
    story.change_topic(1, topic("t", 1)).unwrap();
    for (policy, retention) in [("compact", None), ("compact,delete", Some(5))] {
        story.alter_topic(2, policy).unwrap();
        assert_eq!(
            ["t/0", "t/1"].map(|log| crate::Retention::of(&story.log(log).config).age.map(|age| age.as_millis())),
            [retention; 2]
        );
    }
    assert!(story.alter_topic(1, "delete").unwrap_err().contains("can only be added"));
}

fn property(name: &str, value: &str) -> Vec<v1::TopicProperty> {
    vec![v1::TopicProperty { name: name.into(), value: Some(value.into()) }]
}

/// Returns a catalog with the topic `own`, and the topic `t`, which follows the default retention.
fn with_a_following_topic() -> Story {
    let mut story = Story::founded(1);
    story.change_topic(1, topic("own", 1)).unwrap();
    story.change_topic(2, topic("t", 2)).unwrap();
    let request =
        AlterTopic { name: "t".into(), properties: property("retention.ms", "default"), ..Default::default() };
    story.change_topic(story.id("t/0").get(), Change::Alter(request)).unwrap();
    story
}

/// Returns a change of the defaults whose proposer has `audited` that these topics keep less.
fn defaults(settings: Vec<v1::TopicProperty>, audited: &[&str]) -> Change {
    let audited: Vec<TopicName> = audited.iter().map(|name| name.parse().unwrap()).collect();
    Change::Defaults(ChangeTopicDefaults { settings, shortened_hash: TopicName::stable_hash_of(&audited) })
}

#[test]
fn default_that_another_change_has_overtaken_shortens_no_unaudited_topic() {
    let mut story = with_a_following_topic();
    // Both changes were put together while the default was a week, so that each looked like a longer retention.
    story.change_topic(1, defaults(property("log.retention.ms", "-1"), &[])).unwrap();
    let month = |audited: &[&str]| defaults(property("log.retention.ms", "2592000000"), audited);
    assert!(story.change_topic(2, month(&[])).unwrap_err().contains("repeat the request"));
    assert!(story.change_topic(2, month(&["own"])).unwrap_err().contains("repeat the request"));
    assert_eq!(story.log("t/0").config.retention_ms, None);

    assert_eq!(story.change_topic(2, month(&["t"])), Ok(true));
    assert_eq!(story.change_topic(2, month(&["t"])), Ok(false));
}

#[test]
fn changed_default_touches_only_the_logs_that_follow_it() {
    let mut story = with_a_following_topic();
    let version = story.catalog.version();
    let settings = property("log.retention.ms", "3");
    story.change_topic(1, defaults(settings, &["t"])).unwrap();
    assert_eq!(["own/0", "t/0", "t/1"].map(|log| story.log(log).config.retention_ms), [Some(5), Some(3), Some(3)]);
    assert_eq!(story.catalog.topic("t").unwrap().config.retention_ms, Some(3));
    assert_eq!(story.catalog.changed_since(version), Some([story.id("t/0"), story.id("t/1")].into()));
}

#[test]
fn default_of_a_backup_never_shortens_an_existing_topic() {
    for (saved, expected) in [("3", Some(604_800_000)), ("-1", None)] {
        let mut story = with_a_following_topic();
        let topic_defaults = property("log.retention.ms", saved);
        story.apply(Command::ImportCluster(stored::ImportCluster { topic_defaults, ..Default::default() }));
        assert_eq!(story.log("t/0").config.retention_ms, expected);
    }
}

#[test]
fn throttle_limits_copies_without_replacing_the_policy() {
    let mut story = Story::founded(1);
    story.apply(Command::ChangePolicy(v1::PlacementPolicy { copy_rate: Some(900_000), ..Default::default() }));
    for (throttle, expected) in
        [(Some("500000"), 500_000), (Some("1"), 100_000), (Some("7000000"), 900_000), (None, 900_000)]
    {
        let name = "leader.replication.throttled.rate".into();
        let settings = vec![v1::TopicProperty { name, value: throttle.map(String::from) }];
        story.change_topic(1, defaults(settings, &[])).unwrap();
        assert_eq!(story.catalog.copy_rate(), Some(expected));
    }
}

#[test]
fn default_of_new_topics_is_set_and_removed() {
    let mut story = Story::founded(1);
    for (value, is_new) in [(Some("3"), true), (Some("3"), false), (None, true)] {
        let settings = vec![v1::TopicProperty { name: "num.partitions".into(), value: value.map(String::from) }];
        assert_eq!(story.change_topic(1, defaults(settings, &[])), Ok(is_new));
        assert_eq!(story.catalog.topic_defaults().get("num.partitions").map(String::as_str), value);
    }
}
