"""Steps of the members of a share group, and of its operator. Members also send wrong epochs and foreign offsets.

They fetch with a limit of records, from one partition at a time, so that both clusters have to choose the same records.
"""

import base64
import itertools
from dataclasses import dataclass, field

import batches
import offsets
import records
from client import ANY_NODE, PARTITION, errors_in

GROUP_RESOURCE = 32
RECORD_LIMIT = 1
OPEN, END = 0, -1
ACCEPT, RELEASE, REJECT, RENEW = 1, 2, 3, 4
# The members read only this partition, whose leader has their sessions.
READ = 0
# An epoch or an offset that no sequence reaches.
NEVER_REACHED = 1_000
# The default of share.delivery.count.limit.
MAX_DELIVERIES = 5


@dataclass
class Member:
    id: str
    epoch: int = 0
    session_epoch: int = OPEN
    # For each offset that it has acquired and not acknowledged, the number of its deliveries.
    acquired: dict = field(default_factory=dict)
    # The last assignment that it has received.
    assignment: str | None = None


def set_up(client):
    """Creates the topic and the group, which reads from the start."""
    records.create_topic(client)
    client.state["topic"] = client.describe_topic()["Topics"][0]["TopicId"]
    client.state["members"] = [new_member(client, letter) for letter in "abc"]
    client.state["finished"] = set()
    produce_batch(client.call_quietly, client, 3)
    client.await_true(lambda: not errors_in(reset_to(client.call_quietly, client, 0)), "the group")


def set_up_for_fetches(client):
    """Also finishes the first record. Kafka delivers nothing while it loads the group's state, which the first fetch begins."""
    set_up(client)
    member = new_member(client, "w")
    client.await_true(lambda: acquire(client, member, member.session_epoch, [], 1), "the first record")
    in_session(client, member, END, "ShareAcknowledge", [acknowledgement(0, ACCEPT)])


def new_member(client, letter):
    # Kafka expects the text of a UUID.
    uuid = f"{client.name[-15:]:>15}{letter}".encode()
    return Member(base64.urlsafe_b64encode(uuid).decode().rstrip("="))


def clean_up(client):
    for member in client.state["members"]:
        client.call_quietly(offsets.place(client), "ShareGroupHeartbeat", 1, GroupId=client.name, MemberId=member.id, MemberEpoch=END)
    client.call_quietly(offsets.place(client), "DeleteGroups", 2, GroupsNames=[client.name])
    records.delete_topic(client)


def produce_batch(call, client, count):
    topics = [{"Name": client.name, "PartitionData": [{"Index": READ, "Records": batches.build([client.epoch_ms] * count)}]}]
    call((PARTITION, READ), "Produce", 9, Acks=-1, TimeoutMs=30_000, TopicData=topics)


def produce(client, chance):
    produce_batch(client.call, client, chance.randint(1, 4))


def acknowledgement(offset, kind):
    return {"FirstOffset": offset, "LastOffset": offset, "AcknowledgeTypes": [kind]}


def some_acknowledgements(client, member, chance, kinds):
    """Returns batches for some of the member's records, and now and then for one that it does not have."""
    chosen = [offset for offset in sorted(member.acquired) if chance.random() < 0.7]
    foreign = [offset for other in client.state["members"] if other is not member for offset in other.acquired]
    mistake = chance.choices([None, "foreign", "never delivered"], [16, 3, 1])[0]
    if mistake == "foreign" and foreign:
        chosen = sorted([*chosen, chance.choice(foreign)])
    if mistake == "never delivered":
        client.situation = "for an offset that was never delivered"
        chosen = [NEVER_REACHED]
    return [acknowledgement(offset, chance.choice(kinds)) for offset in chosen]


def in_session(client, member, epoch, api, acknowledgements, **fields):
    """Sends a request for the partition. Returns the number of deliveries of each acquired record, by its offset."""
    topics = [{"TopicId": client.state["topic"], "Partitions": [{"PartitionIndex": READ, "AcknowledgementBatches": acknowledgements}]}]
    request = {"GroupId": client.name, "MemberId": member.id, "ShareSessionEpoch": epoch, "Topics": topics, **fields}
    # Each member has a connection of its own, because Kafka ties one session to each connection.
    connection = client.connection((PARTITION, READ), member.id)
    connection.send(api, 2, request)
    answer = connection.receive()
    client.note(api, 2, request, answer)
    if answer["ErrorCode"] != "NONE":
        return {}

    member.session_epoch = OPEN if epoch == END else epoch + 1
    errors = errors_in(answer)
    if not errors:
        note_acknowledged(client, member, acknowledgements)
    if epoch == END:
        note_acknowledged(client, member, [acknowledgement(offset, RELEASE) for offset in member.acquired])
    deliveries = deliveries_in(answer)
    member.acquired |= deliveries
    # Kafka sends whole batches, omits a partition without news, and names its leader only after an error.
    answer["Responses"] = [{"ErrorCode": error} for error in errors]
    answer["Deliveries"] = str(sorted(deliveries.items()))
    return deliveries


def note_acknowledged(client, member, acknowledgements):
    for batch in acknowledgements:
        offset, (kind,) = batch["FirstOffset"], batch["AcknowledgeTypes"]
        if kind == RENEW:
            continue
        deliveries = member.acquired.pop(offset, 0)
        if kind != RELEASE or deliveries == MAX_DELIVERIES:
            client.state["finished"].add(offset)


def deliveries_in(answer):
    deliveries = {}
    for topic in answer["Responses"]:
        for partition in topic["Partitions"]:
            for acquired in partition.get("AcquiredRecords", []):
                for offset in range(acquired["FirstOffset"], acquired["LastOffset"] + 1):
                    deliveries[offset] = acquired["DeliveryCount"]
    return deliveries


def fetch(client, chance):
    member = chance.choice(client.state["members"])
    epoch = member.session_epoch + chance.choices([0, NEVER_REACHED], [19, 1])[0]
    # Kafka may acquire before it has applied a release in the same request, so there are none.
    acknowledgements = some_acknowledgements(client, member, chance, [ACCEPT, REJECT]) if chance.random() < 0.4 else []
    acquire(client, member, epoch, acknowledgements, chance.randint(1, 4))


def acquire(client, member, epoch, acknowledgements, max_records):
    limits = {"MaxWaitMs": 100, "MinBytes": 1, "MaxRecords": max_records, "BatchSize": 500, "ShareAcquireMode": RECORD_LIMIT}
    return in_session(client, member, epoch, "ShareFetch", acknowledgements, **limits)


def acknowledge(client, chance):
    member = chance.choice(client.state["members"])
    acknowledgements = some_acknowledgements(client, member, chance, [ACCEPT, ACCEPT, RELEASE, REJECT, RENEW])
    renews = any(batch["AcknowledgeTypes"] == [RENEW] for batch in acknowledgements)
    if acknowledgements:
        in_session(client, member, member.session_epoch, "ShareAcknowledge", acknowledgements, IsRenewAck=renews and chance.random() < 0.9)


def end_session(client, chance):
    """Releases all records of a member."""
    member = chance.choice(client.state["members"])
    in_session(client, member, END, "ShareAcknowledge", [])


def describe_progress(client, _chance):
    """Names the group's offset by its place among the finished records."""
    answer = ask_for_offsets(client, client.name)
    partition = answer["Groups"][0]["Topics"][0]["Partitions"][0]
    first_unfinished = next(offset for offset in itertools.count() if offset not in client.state["finished"])
    if partition["StartOffset"] == first_unfinished:
        partition["StartOffset"] = "the first unfinished offset"
    elif 0 <= partition["StartOffset"] < first_unfinished:
        partition["StartOffset"] = "an earlier offset"


def heartbeat(client, chance):
    member = chance.choice(client.state["members"])
    epoch = chance.choices([member.epoch, END, member.epoch + NEVER_REACHED], [12, 6, 1])[0]
    topics = [client.name] if epoch == 0 else None
    sender = {"GroupId": client.name, "MemberId": member.id, "MemberEpoch": epoch}
    answer = client.call(offsets.place(client), "ShareGroupHeartbeat", 1, **sender, SubscribedTopicNames=topics)
    if answer["ErrorCode"] != "NONE" or epoch == END:
        member.epoch = 0
        member.assignment = None
        return
    member.epoch = answer["MemberEpoch"]
    if answer["Assignment"] is not None:
        member.assignment = extent_of(answer["Assignment"])
    # An answer has an assignment only if that has changed, so the member's present one is compared.
    answer["Assignment"] = member.assignment


def extent_of(assignment):
    partitions = sum(len(topic["Partitions"]) for topic in assignment["TopicPartitions"])
    return "all partitions" if partitions == records.PARTITIONS else "fewer partitions"


def describe(client, _chance):
    group = client.call(offsets.place(client), "ShareGroupDescribe", 1, GroupIds=[client.name])["Groups"][0]
    for member in group["Members"]:
        member["Assignment"] = extent_of(member["Assignment"])


def ask_for_offsets(client, topic):
    groups = [{"GroupId": client.name, "Topics": [{"TopicName": topic, "Partitions": [READ]}]}]
    return client.call(offsets.place(client), "DescribeShareGroupOffsets", 1, Groups=groups)


def describe_offsets(client, chance):
    ask_for_offsets(client, chance.choice([client.name, client.name, "missing"]))


def reset_to(call, client, offset):
    topics = [{"TopicName": client.name, "Partitions": [{"PartitionIndex": READ, "StartOffset": offset}]}]
    return call(offsets.place(client), "AlterShareGroupOffsets", 0, GroupId=client.name, Topics=topics)


def reset(client, chance):
    reset_to(client.call, client, chance.randrange(3))
    describe_offsets(client, chance)


def delete_offsets(client, chance):
    topics = [{"TopicName": chance.choice([client.name, client.name, "missing"])}]
    client.call(offsets.place(client), "DeleteShareGroupOffsets", 0, GroupId=client.name, Topics=topics)


def alter_settings(client, chance):
    settings = [
        ("share.auto.offset.reset", "by_duration:PT1H"), ("share.auto.offset.reset", "by_duration:1H"), ("share.auto.offset.reset", "none"),
        ("share.delivery.count.limit", "3"), ("share.delivery.count.limit", "0"), ("share.isolation.level", "read_committed"),
        ("share.record.lock.duration.ms", "many"), ("share.other", "1"), ("errors.deadletterqueue.topic.name", "__dlq"),
    ]  # fmt: skip
    name, value = chance.choice(settings)
    resource = {"ResourceType": GROUP_RESOURCE, "ResourceName": client.name, "Configs": [{"Name": name, "Value": value}]}
    client.call((ANY_NODE,), "IncrementalAlterConfigs", 1, Resources=[resource], ValidateOnly=True)
