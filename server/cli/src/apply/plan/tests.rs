//! Plans for small clusters and files.

use super::*;
use crate::apply::cluster::View;

fn parsed(text: &str) -> Definitions {
    Definitions::parse(text).expect("valid")
}

/// Returns a cluster with these `definitions`, as the built-in administrator sees it.
fn cluster(definitions: &Definitions) -> Cluster {
    Cluster {
        definitions: definitions.clone(),
        view: View::Everything,
        caller: None,
        partitions_with_fewer_replicas: BTreeMap::new(),
    }
}

fn changes(present: &Definitions, wanted: &Definitions) -> Result<Vec<Step>, FileError> {
    super::changes(&cluster(present), wanted)
}

fn lines(steps: Vec<Step>) -> Vec<String> {
    steps.into_iter().map(|step| step.text).collect()
}

#[test]
fn plan_refuses_the_names_that_a_node_would_refuse() {
    let present = Definitions::default();
    for text in ["[logs.__consumer_offsets]", "[topics.__transaction_state]\npartitions = 1"] {
        let refusal = changes(&present, &Definitions::parse(text).expect("valid")).err();
        assert!(refusal.is_some_and(|reason| reason.to_string().contains("is reserved")), "{text}");
    }
}

#[test]
fn property_that_shortens_a_retention_needs_the_flag() {
    let topic = |properties: &str| {
        Definitions::parse(&format!("[topics.a]\npartitions = 1\nproperties = {{ {properties} }}")).expect("valid")
    };
    for (properties, expected) in
        [("'retention.ms' = 5", true), ("'retention.ms' = 'default'", true), ("'retention.ms' = -1", false)]
    {
        let steps = changes(&topic(""), &topic(properties)).expect("possible");
        assert_eq!(steps[0].keeps_less, expected, "{properties}");
    }
}

#[test]
fn higher_default_comes_before_the_topics_and_a_lower_one_after_them() {
    let cluster = |default: &str, retention: &str| {
        let topic = format!("[topics.a]\npartitions = 1\nproperties = {{ 'retention.ms' = '{retention}' }}");
        Definitions::parse(&format!("[topic_defaults]\n'log.retention.ms' = '{default}'\n{topic}")).expect("valid")
    };
    let mut present = cluster("2d", "default");
    assert_eq!(Definitions::parse(&present.to_toml()).expect("valid"), present);
    let defaults = present.topic_defaults.clone().expect("are set");
    for (_, topic) in present.topics.values_mut() {
        *topic = topic.resolved(&defaults).expect("valid");
    }

    // Each step is shown by whether it changes a default, and whether it keeps less.
    for (default, retention, expected) in [
        ("2d", "default", vec![]),
        ("3d", "4d", vec![(true, false), (false, false)]),
        ("1d", "2d", vec![(false, false), (true, false)]),
        ("1d", "default", vec![(true, true)]),
    ] {
        let steps = changes(&present, &cluster(default, retention)).expect("possible");
        let shown = |step: &Step| (matches!(step.operation, Operation::ChangeTopicDefaults { .. }), step.keeps_less);
        assert_eq!(Vec::from_iter(steps.iter().map(shown)), expected, "{default} {retention}");
    }
    assert!(changes(&present, &Definitions::default()).expect("possible").is_empty());
    let without_topic = Definitions::parse("[topic_defaults]\n'log.retention.ms' = 5").expect("valid");
    assert!(changes(&present, &without_topic).expect("possible")[0].keeps_less);
}

#[test]
fn default_quotas_change_only_if_the_file_has_their_table() {
    let present = Definitions::parse("[default_quotas]\nlogs = 5").expect("valid");
    assert_eq!(Definitions::parse(&present.to_toml()).expect("valid"), present);
    let texts = |file: &str| -> Vec<String> {
        let steps = changes(&present, &Definitions::parse(file).expect("valid")).expect("possible");
        steps.into_iter().map(|step| step.text).collect()
    };
    assert!(texts("[logs]").is_empty());
    assert_eq!(texts("[default_quotas]\nconnections = 9"), ["~ default quotas: connections 9, logs default"]);
}

#[test]
fn denials_begin_before_grants_and_end_after_them() {
    let present = Definitions::parse("[users.ann]\npermissions = ['read a*', 'deny read ab']").expect("valid");
    let wanted = "[users.ann]\npermissions = ['read b*']\n[users.'*']\npermissions = ['deny read topic:bc']";
    let wanted = Definitions::parse(wanted).expect("valid");
    assert_eq!(Definitions::parse(&wanted.to_toml()).expect("valid"), wanted);
    let steps = changes(&present, &wanted).expect("possible");
    let expected = [
        "+ permission of *: deny read topic:bc",
        "+ permission of ann: read b*",
        "- permission of ann: read a*",
        "- permission of ann: deny read ab",
    ];
    assert_eq!(Vec::from_iter(steps.iter().map(|step| step.text.as_str())), expected);
}

#[test]
fn user_never_is_an_administrator_with_a_denial() {
    let ann = |line: &str| Definitions::parse(&format!("[users.ann]\npermissions = ['{line}']")).expect("valid");
    for (before, after) in [("administer *", "deny read a"), ("deny read a", "administer *")] {
        let steps = changes(&ann(before), &ann(after)).expect("possible");
        let expected = [format!("- permission of ann: {before}"), format!("+ permission of ann: {after}")];
        assert_eq!(Vec::from_iter(steps.into_iter().map(|step| step.text)), expected);
    }
}

#[test]
fn only_changes_that_can_lose_something_need_the_flag() {
    for (before, after, expected) in [
        ("", "retention_ms = 5", Some(true)),
        ("retention_bytes = 5", "", Some(false)),
        ("cursor_expiry_ms = 0", "", Some(true)),
        ("keep_checkpoints = 9", "", Some(true)),
        ("keep_checkpoints = 2", "", None),
        ("replicas = 5", "", None),
        ("replicas = 5", "replicas = 3", Some(true)),
        ("cleanup_policy = 'compact'", "", Some(true)),
        ("cleanup_policy = 'compact,delete'", "cleanup_policy = 'compact'", Some(false)),
        ("", "trim_to_checkpoint = 'on'", Some(true)),
    ] {
        let [old, new] =
            [before, after].map(|settings| Definitions::parse(&format!("[logs.a]\n{settings}")).expect("valid"));
        assert_eq!(
            changes(&old, &new).expect("possible").first().map(|step| step.keeps_less),
            expected,
            "{before} to {after}"
        );
    }
}

#[test]
fn deletions_stay_within_the_listed_sections_and_the_scope() {
    let present = parsed(
        "[logs.a]\n[logs.b]\n[topics.at]\npartitions = 1\n[users.ann]\npermissions = []\n\
         [users.'*']\npermissions = ['deny read b']",
    );
    for (file, scope, expected) in [
        ("[node_policy]", vec![], vec![]),
        ("[logs.a]", vec![], vec!["- log b"]),
        ("[topics]", vec![], vec!["- topic at"]),
        ("[users]", vec![], vec!["- user ann", "- permission of *: deny read b"]),
        ("[logs]\n[topics]\n[users]", vec!["a*"], vec!["- log a", "- topic at", "- user ann"]),
        ("[logs]\n[topics]\n[users]", vec!["a", "b"], vec!["- log a", "- log b"]),
    ] {
        let scope: Vec<Scope> = scope.iter().map(|text| text.parse().expect("valid")).collect();
        assert_eq!(lines(deletions(&present, &parsed(file), &scope)), expected, "{file} {scope:?}");
    }
    for text in ["*-tmp", "a?", "a*b*", ""] {
        text.parse::<Scope>().expect_err(text);
    }
}

#[test]
fn caller_loses_its_rights_after_all_other_steps() {
    let present = parsed("[users.ci]\npermissions = ['administer *']\n[users.old]\npermissions = []");
    let caller: UserName = "ci".parse().expect("a name");
    let plan = |file| {
        let wanted = parsed(file);
        let changes = changes(&present, &wanted).expect("possible");
        in_order(changes, deletions(&present, &wanted, &[]), Some(&caller))
    };
    let steps = lines(plan("[users.ci]\npermissions = ['monitor *']").expect("possible"));
    assert_eq!(steps, ["+ permission of ci: monitor *", "- user old", "- permission of ci: administer *"]);
    assert!(matches!(plan("[users]"), Err(FileError::DeletionOfOneself(_))));

    let of_caller = Cluster { caller: Some(caller), ..cluster(&present) };
    let refusal = super::changes(&of_caller, &parsed("[users.ci]\npermissions = ['deny read a']"));
    assert!(matches!(refusal, Err(FileError::DenialOfOneself(_))));
}

#[test]
fn sections_that_cannot_be_compared_are_refused() {
    let with_view = |view, file| super::changes(&Cluster { view, ..cluster(&Definitions::default()) }, &parsed(file));
    for file in ["[users]", "[default_quotas]", "[audit]"] {
        assert!(matches!(with_view(View::Limited, file), Err(FileError::NeedsAdministrator)), "{file}");
        assert!(with_view(View::WithoutTls, file).is_ok_and(|steps| steps.is_empty()), "{file}");
    }
    assert!(matches!(with_view(View::WithoutTls, "[users.ann]\npermissions = []"), Err(FileError::NeedsTls)));
}

#[test]
fn shorter_retention_of_the_audit_log_needs_the_flag() {
    for (retention, expected) in [("30d", true), ("365d", false), ("none", false)] {
        let wanted = parsed(&format!("[audit]\nretention_ms = '{retention}'"));
        assert_eq!(changes(&parsed("[audit]"), &wanted).expect("possible")[0].keeps_less, expected, "{retention}");
    }
}
