"""Steps of three members of a classic group. They also use old generations, unknown ids and the instance ids of others.

JoinGroup and SyncGroup may wait for other members. Their answers are compared in the step that releases them.
"""

import struct
import time
from dataclasses import dataclass

import offsets
from client import RETRY_DELAY, Connection, errors_in

# Longer than a sequence, so that no timer ends.
TIMEOUT_MS = 120_000
# Longest wait for the effect of a request, in seconds.
LONGEST_EFFECT = 3
# State of the group in which each request waits.
WAITS_IN = {"JoinGroup": "PreparingRebalance", "SyncGroup": "CompletingRebalance"}
OTHER_PROTOCOLS = "of a static member with other protocols"


@dataclass
class Member:
    name: str
    instance: str | None
    id: str = ""
    generation: int = -1
    # For the leading member: the ids of all.
    followers: tuple = ()
    waiting: Connection | None = None


def members(client):
    return client.state.setdefault("members", [Member("a", None), Member("b", None), Member("c", "static"), Member("d", "static")])


def idle_member(client, chance):
    """Mostly one that has joined."""
    idle = [member for member in members(client) if not member.waiting]
    joined = [member for member in idle if member.id]
    return chance.choice(joined if joined and chance.random() < 0.9 else idle) if idle else None


def sender(member, chance):
    member_id = chance.choices([member.id, "stranger"], [19, 1])[0]
    generation = member.generation + chance.choices([0, -1, 1], [18, 1, 1])[0]
    return {"MemberId": member_id, "GenerationId": generation, "GroupInstanceId": member.instance}


def subscription(client):
    name = client.name.encode()
    return struct.pack(">hih", 0, 1, len(name)) + name + struct.pack(">i", -1)


def join(client, chance):
    idle = [member for member in members(client) if not member.waiting]
    if not idle:
        return
    member = chance.choice(idle)
    if chance.random() < 0.15:
        # Its process has restarted.
        member.id = ""
    names = chance.choices([["range"], ["range", "sticky"], ["other"], []], [16, 4, 1, 1])[0]
    message = {
        "GroupId": client.name,
        "SessionTimeoutMs": chance.choices([TIMEOUT_MS, 1], [29, 1])[0],
        "RebalanceTimeoutMs": TIMEOUT_MS,
        "GroupInstanceId": member.instance,
        "ProtocolType": chance.choices(["consumer", "connect"], [29, 1])[0],
        "Protocols": [{"Name": name, "Metadata": subscription(client)} for name in names],
    }
    version = chance.randint(5, 9)
    if member.instance and not member.id:
        has_changed = names != client.state.get("static protocols", names)
        client.situation = OTHER_PROTOCOLS if has_changed else "of a static member that restarts"
    if not member.id and not member.instance:
        answer = client.call(offsets.place(client), "JoinGroup", version, MemberId="", **message)
        if answer["ErrorCode"] != "MEMBER_ID_REQUIRED":
            note_effect(client, "JoinGroup", version, {})
            return
        member.id = answer["MemberId"]
        client.comparable(member.id, "MemberId")
    send_waiting(client, member, "JoinGroup", version, {**message, "MemberId": member.id})
    is_refused = errors_in(client.history[-1].answer.get(f"JoinGroup of {member.name}"))
    if member.instance and not is_refused:
        client.state["static protocols"] = names


def sync(client, chance):
    if member := idle_member(client, chance):
        assignments = [{"MemberId": follower, "Assignment": b"\0\0\0\0\0\0\xff\xff\xff\xff"} for follower in member.followers]
        version = chance.randint(3, 5)
        protocol = chance.choices([("consumer", "range"), ("consumer", "other"), (None, None)], [28, 3, 1])[0]
        if version == 5 and protocol == (None, None):
            client.situation = "without its protocol"
        message = {"GroupId": client.name, "ProtocolType": protocol[0], "ProtocolName": protocol[1], "Assignments": assignments}
        send_waiting(client, member, "SyncGroup", version, {**message, **sender(member, chance)})


def heartbeat(client, chance):
    if member := idle_member(client, chance):
        client.call(offsets.place(client), "Heartbeat", chance.randint(3, 4), GroupId=client.name, **sender(member, chance))


def commit(client, chance):
    if member := idle_member(client, chance):
        fields = sender(member, chance)
        offsets.commit_as(client, chance, chance.randint(7, 9), fields["MemberId"], fields["GenerationId"], member.instance)


def leave(client, chance):
    if member := idle_member(client, chance):
        # An operator names only the instance.
        if member.instance and any(other.waiting and other.instance for other in members(client)):
            client.situation = "of an instance that waits"
        leaving = {"MemberId": chance.choices([member.id, ""], [4, 1])[0], "GroupInstanceId": member.instance}
        client.call(offsets.place(client), "LeaveGroup", chance.randint(3, 5), GroupId=client.name, Members=[leaving])
        note_effect(client, "LeaveGroup", None, {})


def send_waiting(client, member, api, version, message):
    # Finds the coordinator, if it has moved.
    offsets.group_state(client)
    member.waiting = client.connection(offsets.place(client), member.name)
    member.waiting.send(api, version, message)
    member.waiting.is_readable(client.quiet)
    note_effect(client, api, version, {"member": member.name, **message})


def note_effect(client, api, version, request):
    """Notes the state of the group after a request, and the answers that it has released.

    No event says that a request has arrived and waits. So Quipu gets some time to reach the state that Kafka has reached.
    """
    deadline, answers = time.monotonic() + LONGEST_EFFECT, {}
    while True:
        state = offsets.group_state(client)
        answers |= receive_answers(client, state)
        effect = {"GroupState": state, "Waiting": "".join(member.name for member in members(client) if member.waiting)}
        expected = client.reference.history[-1].answer if client.reference else effect
        if effect.items() <= expected.items() or time.monotonic() > deadline:
            break
        time.sleep(RETRY_DELAY)
    client.note(api, version, request, effect | dict(sorted(answers.items())))


def receive_answers(client, state):
    """Receives the answers that the `state` of the group implies, and all others that have arrived."""
    answers = {}
    for member in [member for member in members(client) if member.waiting]:
        api, _ = member.waiting.request
        if member.waiting.is_readable(0 if state == WAITS_IN[api] else LONGEST_EFFECT):
            answer = answers[f"{api} of {member.name}"] = member.waiting.receive()
            member.waiting = None
            if api == "JoinGroup" and answer["ErrorCode"] == "NONE":
                on_joined(client, member, answer)
    return answers


def on_joined(client, member, answer):
    member.id, member.generation = answer["MemberId"], answer["GenerationId"]
    member.followers = tuple(follower["MemberId"] for follower in answer["Members"])
    client.comparable(member.id, "MemberId")
    has_other_leader = client.state.get("leader", answer["Leader"]) != answer["Leader"]
    if has_other_leader and client.situation != OTHER_PROTOCOLS:
        client.situation = "that changes the leading member"
    client.state["leader"] = answer["Leader"]
