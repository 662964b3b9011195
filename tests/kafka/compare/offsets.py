"""Steps with the offsets of a group, and with the group as a whole."""

from client import GROUP
from records import PARTITIONS, any_partition


def place(client):
    return (GROUP, client.name)


def some_offsets(client, chance):
    """Metadata that is too large comes with a valid offset. After such a request alone, Kafka's group exists or not by chance."""
    first = any_partition(chance)
    metadata = {first: chance.choice([None, "", "note"])}
    if first < PARTITIONS and chance.random() < 0.15:
        metadata[(first + 1) % PARTITIONS] = chance.choice(["second", "x" * 5_000])
    partitions = [
        {"PartitionIndex": number, "CommittedOffset": chance.randint(-1, 50), "CommittedMetadata": text} for number, text in metadata.items()
    ]
    return [{"Name": client.name, "Partitions": partitions}]


def commit_as(client, chance, version, member_id, generation, instance=None):
    if generation < 0:
        client.situation = "without a generation"
    sender = {"MemberId": member_id, "GenerationIdOrMemberEpoch": generation, "GroupInstanceId": instance}
    client.call(place(client), "OffsetCommit", version, GroupId=client.name, Topics=some_offsets(client, chance), **sender)


def commit_without_member(client, chance):
    commit_as(client, chance, chance.randint(2, 9), "", chance.choices([-1, 1], [9, 1])[0])


def fetch(client, chance):
    version, is_stable = chance.randint(2, 9), chance.random() < 0.5
    topics = chance.choice([None, [{"Name": client.name, "PartitionIndexes": [*range(PARTITIONS), 7]}]])
    groups = [{"GroupId": client.name, "Topics": topics}]
    client.call(place(client), "OffsetFetch", version, GroupId=client.name, Topics=topics, Groups=groups, RequireStable=is_stable)


def fetch_all(client, _chance):
    client.call(place(client), "OffsetFetch", 7, GroupId=client.name, Topics=None)


def delete(client, chance):
    topics = [{"Name": client.name, "Partitions": [{"PartitionIndex": any_partition(chance)}]}]
    client.call(place(client), "OffsetDelete", 0, GroupId=client.name, Topics=topics)


def delete_group(client, chance):
    client.call(place(client), "DeleteGroups", chance.randint(0, 2), GroupsNames=[client.name])


def group_state(client):
    return client.call_quietly(place(client), "DescribeGroups", 5, Groups=[client.name])["Groups"][0]["GroupState"]


def describe_group(client, chance):
    if group_state(client).endswith("Rebalance"):
        client.situation = "during a rebalance"
    client.call(place(client), "DescribeGroups", chance.randint(3, 6), Groups=[client.name])
