"""The client of one sequence on one cluster: finds leaders and coordinators, and names what the cluster has issued."""

import select
import socket
import struct
import time
from dataclasses import dataclass

PATIENCE = 30
RETRY_DELAY = 0.01
ERRORS = {
    0: "NONE", -1: "UNKNOWN_SERVER_ERROR", 1: "OFFSET_OUT_OF_RANGE", 2: "CORRUPT_MESSAGE", 3: "UNKNOWN_TOPIC_OR_PARTITION",
    5: "LEADER_NOT_AVAILABLE", 6: "NOT_LEADER_OR_FOLLOWER", 7: "REQUEST_TIMED_OUT", 10: "MESSAGE_TOO_LARGE", 12: "OFFSET_METADATA_TOO_LARGE",
    14: "COORDINATOR_LOAD_IN_PROGRESS", 15: "COORDINATOR_NOT_AVAILABLE", 16: "NOT_COORDINATOR", 17: "INVALID_TOPIC_EXCEPTION",
    19: "NOT_ENOUGH_REPLICAS", 21: "INVALID_REQUIRED_ACKS", 22: "ILLEGAL_GENERATION", 23: "INCONSISTENT_GROUP_PROTOCOL",
    24: "INVALID_GROUP_ID", 25: "UNKNOWN_MEMBER_ID", 26: "INVALID_SESSION_TIMEOUT", 27: "REBALANCE_IN_PROGRESS",
    29: "TOPIC_AUTHORIZATION_FAILED", 30: "GROUP_AUTHORIZATION_FAILED", 31: "CLUSTER_AUTHORIZATION_FAILED",
    53: "TRANSACTIONAL_ID_AUTHORIZATION_FAILED",
    36: "TOPIC_ALREADY_EXISTS", 37: "INVALID_PARTITIONS", 38: "INVALID_REPLICATION_FACTOR", 40: "INVALID_CONFIG",
    42: "INVALID_REQUEST", 44: "POLICY_VIOLATION", 45: "OUT_OF_ORDER_SEQUENCE_NUMBER", 47: "INVALID_PRODUCER_EPOCH",
    48: "INVALID_TXN_STATE", 49: "INVALID_PRODUCER_ID_MAPPING", 50: "INVALID_TRANSACTION_TIMEOUT", 51: "CONCURRENT_TRANSACTIONS",
    55: "OPERATION_NOT_ATTEMPTED", 59: "UNKNOWN_PRODUCER_ID", 68: "NON_EMPTY_GROUP", 69: "GROUP_ID_NOT_FOUND",
    79: "MEMBER_ID_REQUIRED", 82: "FENCED_INSTANCE_ID", 86: "GROUP_SUBSCRIBED_TO_TOPIC", 87: "INVALID_RECORD",
    88: "UNSTABLE_OFFSET_COMMIT", 90: "PRODUCER_FENCED", 105: "TRANSACTIONAL_ID_NOT_FOUND", 110: "FENCED_MEMBER_EPOCH",
    111: "UNRELEASED_INSTANCE_ID", 112: "UNSUPPORTED_ASSIGNOR", 113: "STALE_MEMBER_EPOCH", 120: "TRANSACTION_ABORTABLE",
    121: "INVALID_RECORD_STATE", 122: "SHARE_SESSION_NOT_FOUND", 123: "INVALID_SHARE_SESSION_EPOCH",
}  # fmt: skip
# Errors that say nothing about the request, which is therefore repeated.
PASSING = {
    "CONCURRENT_TRANSACTIONS", "COORDINATOR_LOAD_IN_PROGRESS", "COORDINATOR_NOT_AVAILABLE", "LEADER_NOT_AVAILABLE",
    "NOT_COORDINATOR", "NOT_ENOUGH_REPLICAS", "NOT_LEADER_OR_FOLLOWER",
}  # fmt: skip
# Fields that describe a cluster or a moment, and texts for people.
IGNORED = {
    "Brokers", "ClusterId", "ControllerId", "Documentation", "ErrorMessage", "HeartbeatIntervalMs", "IsrNodes", "LastTimestamp",
    "LeaderId", "RecordErrors", "ReplicaNodes", "ReplicationFactor", "ThrottleTimeMs",
}  # fmt: skip
ISSUED = {"MemberId", "ProducerId", "TopicId"}
ANY_NODE, GROUP, TRANSACTION, PARTITION = "any node", "group", "transaction", "partition"


@dataclass
class Exchange:
    api: str
    situation: str
    version: int | None
    request: dict
    answer: dict


class Connection:
    def __init__(self, codec, address):
        self.codec = codec
        self.socket = socket.create_connection(address, PATIENCE)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.request = None

    def send(self, api, version, message):
        self.request = (api, version)
        self.socket.sendall(self.codec.encode_request(api, version, message))

    def is_readable(self, seconds):
        return bool(select.select([self.socket], [], [], seconds)[0])

    def receive(self):
        (size,) = struct.unpack(">i", self.read(4))
        return with_error_names(self.codec.decode_response(*self.request, self.read(size)))

    def read(self, size):
        data = b""
        while len(data) < size:
            piece = self.socket.recv(size - len(data))
            if not piece:
                raise ConnectionError(f"the broker has closed the connection after {self.request}")
            data += piece
        return data


class Client:
    """`name` is that of the sequence's topic and group, and the beginning of its transactional ids."""

    def __init__(self, codec, bootstrap, name, epoch_ms, quiet):
        self.codec = codec
        self.name = name
        # Timestamp of the oldest record.
        self.epoch_ms = epoch_ms
        # Time without an answer after which a request counts as waiting, in seconds.
        self.quiet = quiet
        # For the client of Quipu: that of Kafka, which has done each step before.
        self.reference = None
        self.addresses = {(ANY_NODE,): bootstrap}
        self.connections = {}
        # Names of the ids that the cluster has issued, which differ between clusters.
        self.aliases = {-1: -1, "": "", None: None, bytes(16): "no id"}
        # For each transactional producer id, the epochs that the cluster has issued. Only their order has to be equal.
        self.epochs = {}
        # Describes the present step, for differences that are documented only in such a situation.
        self.situation = ""
        # Each request with its answer.
        self.history = []
        # The steps' own state, by their keys.
        self.state = {}

    def close(self):
        for connection in self.connections.values():
            connection.socket.close()

    def call(self, place, api, version, **message):
        """Sends a request to `place`, such as `(GROUP, id)`, and returns its answer. That will be compared."""
        answer = self.call_quietly(place, api, version, **message)
        self.note(api, version, message, answer)
        return answer

    def call_quietly(self, place, api, version, **message):
        deadline = time.monotonic() + PATIENCE
        while True:
            connection = self.connection(place)
            connection.send(api, version, message)
            answer = connection.receive()
            if PASSING.isdisjoint(errors_in(answer)) or time.monotonic() > deadline:
                return answer
            if place[0] != ANY_NODE:
                del self.addresses[place]
            time.sleep(RETRY_DELAY)

    def note(self, api, version, request, answer):
        self.history.append(Exchange(api, self.situation, version, request, answer))

    def classify(self, situation):
        """Names the situation of the last request, if only its answer shows that."""
        self.history[-1].situation = situation

    def connection(self, place, purpose=None):
        """Requests that may wait need a connection with a `purpose` of their own."""
        if place not in self.addresses:
            self.addresses[place] = self.find(place)
        key = (self.addresses[place], purpose)
        if key not in self.connections:
            self.connections[key] = Connection(self.codec, self.addresses[place])
        return self.connections[key]

    def disconnect(self, place):
        self.connections.pop((self.addresses[place], None)).socket.close()

    def find(self, place):
        if place[0] == PARTITION:
            metadata = self.describe_topic()
            leaders = {partition["PartitionIndex"]: partition["LeaderId"] for partition in metadata["Topics"][0]["Partitions"]}
            brokers = {broker["NodeId"]: (broker["Host"], broker["Port"]) for broker in metadata["Brokers"]}
            return brokers.get(leaders.get(place[1]), self.addresses[(ANY_NODE,)])
        found = self.call_quietly((ANY_NODE,), "FindCoordinator", 3, Key=place[1], KeyType=int(place[0] == TRANSACTION))
        return (found["Host"], found["Port"])

    def describe_topic(self):
        return self.call_quietly((ANY_NODE,), "Metadata", 12, Topics=[{"Name": self.name}], AllowAutoTopicCreation=False)

    def await_true(self, condition, what):
        deadline = time.monotonic() + PATIENCE
        while not condition():
            if time.monotonic() > deadline:
                raise TimeoutError(f"waited {PATIENCE} s for {what}")
            time.sleep(RETRY_DELAY)

    def comparable(self, value, field=None):
        """Returns an answer without the parts that have to differ, and with its lists in one order."""
        if field == "Leader":
            return self.aliases.get(value, "an unknown id")
        if field in ISSUED:
            return self.aliases.setdefault(value, f"id {len(self.aliases)}")
        if field == "TransactionStartTimeMs":
            return "a time" if value > 0 else value
        if isinstance(value, dict):
            return self.comparable_message(value)
        if isinstance(value, list):
            return sorted((self.comparable(element) for element in value), key=sort_key)
        return value

    def comparable_message(self, message):
        errors = {name: value for name, value in message.items() if name.endswith("ErrorCode") and value != "NONE"}
        if errors:
            # Clients use nothing else of a part that has failed.
            return {name: message[name] for name in (*errors, "Name", "PartitionIndex") if name in message}
        fields = {name: self.comparable(value, name) for name, value in message.items() if name not in IGNORED}
        issued = self.epochs.get(message.get("ProducerId"), [])
        if message.get("ProducerEpoch") in issued:
            fields["ProducerEpoch"] = issued.index(message["ProducerEpoch"])
        return fields


def sort_key(element):
    if not isinstance(element, dict):
        return repr(element)
    return repr([element.get(field) for field in ("Name", "PartitionIndex", "MemberId", "ProducerId", "FirstOffset")])


def with_error_names(value, field=""):
    if field.endswith("ErrorCode"):
        return ERRORS.get(value, f"error {value}")
    if isinstance(value, dict):
        return {name: with_error_names(inner, name) for name, inner in value.items()}
    if isinstance(value, list):
        return [with_error_names(element) for element in value]
    return value


def errors_in(value, field=""):
    """All errors of an answer, in order and without NONE."""
    if field.endswith("ErrorCode"):
        return [] if value == "NONE" else [value]
    if isinstance(value, dict):
        return [error for name, inner in value.items() for error in errors_in(inner, name)]
    if isinstance(value, list):
        return [error for element in value for error in errors_in(element)]
    return []
