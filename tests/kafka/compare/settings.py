"""Steps that create, change and delete a topic, with valid and invalid settings."""

from client import ANY_NODE, errors_in

TOPIC = 2
SET, DELETE, APPEND, SUBTRACT = range(4)
VALUES = {
    "cleanup.policy": ["delete", "compact", "compact,delete", "never"],
    "delete.retention.ms": ["0", "1000", "-1"],
    "max.message.bytes": ["2000", "1000000", "-1", "large"],
    "min.cleanable.dirty.ratio": ["0.25", "1.5"],
    "min.compaction.lag.ms": ["0", "1000", "-1"],
    "min.insync.replicas": ["1", "0"],
    "retention.bytes": ["-1", "1000000", "much"],
    "retention.ms": ["-1", "60000", "-2", "soon"],
    "segment.bytes": ["10485760", "1073741824", "0", "1000"],
    "colour": ["red"],
}


def some_settings(client, chance):
    names = chance.sample(sorted(VALUES), chance.randint(0, 2))
    settings = [{"Name": name, "Value": chance.choice(VALUES[name])} for name in names]
    if {"Name": "segment.bytes", "Value": "1000"} in settings:
        client.situation = "with small segments"
    return settings


def change(client, api, version, **message):
    """Kafka's broker learns of a change after its controller has answered. A change of another topic marks that moment."""
    answer = client.call((ANY_NODE,), api, version, **message)
    if errors_in(answer):
        return
    mark = f"{client.name}-mark"
    count = client.state["marks"] = client.state.get("marks", 0) + 1
    configs = [{"Name": "retention.ms", "Value": str(count)}]
    if count == 1:
        topic = {"Name": mark, "NumPartitions": 1, "ReplicationFactor": -1, "Configs": configs}
        client.call_quietly((ANY_NODE,), "CreateTopics", 7, Topics=[topic], timeoutMs=30_000)
    else:
        resource = {"ResourceType": TOPIC, "ResourceName": mark, "Configs": configs}
        client.call_quietly((ANY_NODE,), "IncrementalAlterConfigs", 1, Resources=[resource])

    def is_marked():
        resource = {"ResourceType": TOPIC, "ResourceName": mark, "ConfigurationKeys": ["retention.ms"]}
        described = client.call_quietly((ANY_NODE,), "DescribeConfigs", 4, Resources=[resource])["Results"][0]
        return [config["Value"] for config in described["Configs"]] == [str(count)]

    client.await_true(is_marked, "the change")


def delete_topics(client):
    client.call_quietly((ANY_NODE,), "DeleteTopics", 5, TopicNames=[client.name, f"{client.name}-mark"], TimeoutMs=30_000)


def create(client, chance):
    name = chance.choices([client.name, "no spaces", ".."], [18, 1, 1])[0]
    partitions = chance.choices([1, 2, -1, 0], [5, 5, 2, 1])[0]
    replicas = chance.choices([-1, 1, 0, 9], [9, 9, 1, 1])[0]
    topic = {"Name": name, "NumPartitions": partitions, "ReplicationFactor": replicas, "Configs": some_settings(client, chance)}
    change(client, "CreateTopics", 4, Topics=[topic], timeoutMs=30_000, validateOnly=chance.random() < 0.1)


def grow(client, chance):
    topic = {"Name": client.name, "Count": chance.randint(0, 4), "Assignments": None}
    change(client, "CreatePartitions", chance.randint(0, 3), Topics=[topic], TimeoutMs=30_000, ValidateOnly=chance.random() < 0.1)


def alter(client, chance):
    operations = [SET, DELETE, APPEND, SUBTRACT]
    configs = [{**setting, "ConfigOperation": chance.choices(operations, [12, 4, 1, 1])[0]} for setting in some_settings(client, chance)]
    if any(config["Name"] == "colour" and config["ConfigOperation"] == DELETE for config in configs):
        client.situation = "that deletes an unknown setting"
    resource = {"ResourceType": TOPIC, "ResourceName": client.name, "Configs": configs}
    change(client, "IncrementalAlterConfigs", chance.randint(0, 1), Resources=[resource], ValidateOnly=chance.random() < 0.1)


def delete(client, chance):
    change(client, "DeleteTopics", chance.randint(1, 5), TopicNames=[client.name], TimeoutMs=30_000)


def describe(client, chance):
    resource = {"ResourceType": TOPIC, "ResourceName": client.name, "ConfigurationKeys": sorted(VALUES)}
    client.call((ANY_NODE,), "DescribeConfigs", chance.randint(1, 4), Resources=[resource])
    client.call((ANY_NODE,), "Metadata", chance.randint(4, 12), Topics=[{"Name": client.name}], AllowAutoTopicCreation=False)
