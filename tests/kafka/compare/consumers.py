"""Steps of members under `group.protocol=consumer`. They also miss answers, use wrong epochs and keep revoked partitions.

They choose their own ids and the assignor `range`, so that both clusters have to compute the same assignments.
"""

from dataclasses import dataclass, field

import offsets

LEAVE, LEAVE_FOR_A_WHILE = -1, -2
# The two clusters count epochs differently. With a smaller step, a wrong epoch could be right in one of them.
NEVER_REACHED = 1_000


@dataclass
class Member:
    id: str
    instance: str | None
    epoch: int = 0
    # The coordinator's last answers: the epoch, the number of partitions, and how often that has fallen in this epoch.
    issued_epoch: int = 0
    issued_partitions: int = 0
    revocations: int = 0
    owned: list = field(default_factory=list)
    # True while the coordinator knows it.
    has_joined: bool = False
    has_missed_answer: bool = False


def any_member(client, chance):
    members = [Member("a", None), Member("b", None), Member("c", "c"), Member("d", "c")]
    return chance.choices(client.state.setdefault("members", members), [4, 4, 3, 1])[0]


def send(client, member, epoch, **fields):
    message = {"GroupId": client.name, "MemberId": member.id, "MemberEpoch": epoch, "InstanceId": member.instance, **fields}
    return client.call(offsets.place(client), "ConsumerGroupHeartbeat", 1, **message)


def heartbeat(client, chance):
    member = any_member(client, chance)
    if chance.random() < 0.05:
        # Its process has restarted.
        member.epoch, member.owned = 0, []
    fields = {"TopicPartitions": chance.choices([member.owned, None], [4, 1])[0]}
    epoch = member.epoch + chance.choices([0, NEVER_REACHED], [29, 1])[0]
    if member.epoch == 0 or member.has_missed_answer:
        assignor = chance.choices(["range", "other"], [29, 1])[0]
        fields = {"RebalanceTimeoutMs": 120_000, "SubscribedTopicNames": [client.name], "ServerAssignor": assignor}
        fields["TopicPartitions"] = member.owned
    if member.epoch == 0 and member.has_joined:
        client.situation = "that joins again"
    note_second_revocation(client)
    answer = send(client, member, epoch, **fields)
    if answer["ErrorCode"] == "FENCED_MEMBER_EPOCH" and 0 < epoch < member.issued_epoch:
        client.classify("under an earlier epoch")
    member.has_joined |= answer["ErrorCode"] == "NONE"
    if answer["ErrorCode"] == "NONE":
        note_issued(member, answer)
    member.has_missed_answer = chance.random() < 0.1
    if answer["ErrorCode"] != "NONE":
        member.epoch, member.owned = 0, []
    elif not member.has_missed_answer:
        member.epoch = answer["MemberEpoch"]
        if answer["Assignment"] is not None:
            member.owned = answer["Assignment"]["TopicPartitions"]


def note_issued(member, answer):
    if answer["MemberEpoch"] != member.issued_epoch:
        member.revocations = 0
    if answer["Assignment"] is not None:
        partitions = sum(len(topic["Partitions"]) for topic in answer["Assignment"]["TopicPartitions"])
        if answer["MemberEpoch"] == member.issued_epoch and partitions < member.issued_partitions:
            member.revocations += 1
        member.issued_partitions = partitions
    member.issued_epoch = answer["MemberEpoch"]


def note_second_revocation(client):
    if not client.situation and any(member.revocations > 1 for member in client.state.get("members", [])):
        client.situation = "during a second revocation"


def leave(client, chance):
    member = any_member(client, chance)
    send(client, member, LEAVE_FOR_A_WHILE if member.instance and chance.random() < 0.7 else LEAVE)
    member.has_joined = False
    member.revocations = 0
    member.epoch, member.owned = 0, []


def commit(client, chance):
    member = any_member(client, chance)
    epoch = member.epoch + chance.choices([0, -1, 1], [8, 1, 1])[0]
    if 0 < epoch < member.issued_epoch:
        client.situation = "under an earlier epoch"
    offsets.commit_as(client, chance, 9, member.id, epoch, member.instance)


def describe(client, _chance):
    note_second_revocation(client)
    group = client.call(offsets.place(client), "ConsumerGroupDescribe", 1, GroupIds=[client.name])["Groups"][0]
    if group["GroupState"] == "Assigning" and not client.situation:
        client.classify("after a member has left")
    for member in group["Members"]:
        # As one value, it is not confused with the member's present assignment.
        member["TargetAssignment"] = str([sorted(topic["Partitions"]) for topic in member["TargetAssignment"]["TopicPartitions"]])
