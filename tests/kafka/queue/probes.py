"""Single requests to one chosen node. Kafka's clients would ask only the leader, and so miss a former leader's answer."""

import pathlib
import socket
import struct
import sys

import topics

sys.path.append(str(pathlib.Path(__file__).parent.parent / "compare"))
from wire import Codec  # noqa: E402

LATEST = -1
ISOLATION_LEVELS = {"end": 0, "stable": 1}


class Probes:
    def __init__(self, jars, brokers, timeout):
        self.codec = Codec(next(jars.glob("kafka-clients-*.jar")))
        self.brokers = brokers.split(",")
        self.timeout = timeout
        self.streams = {}

    def offsets(self, broker, kind, topic, indexes):
        """Returns the offsets that the broker reports without an error, by partition.

        `kind` is "end", "stable" (the end for `read_committed`) or "committed" (the offset of the copiers).
        """
        if kind == "committed":
            wanted = [{"Name": topic, "PartitionIndexes": list(indexes)}]
            response = self.call(broker, "OffsetFetch", 7, GroupId=topics.COPIERS_GROUP, Topics=wanted)
            field = "CommittedOffset"
        else:
            wanted = [{"Name": topic, "Partitions": [{"PartitionIndex": index, "Timestamp": LATEST} for index in indexes]}]
            response = self.call(broker, "ListOffsets", 7, ReplicaId=-1, IsolationLevel=ISOLATION_LEVELS[kind], Topics=wanted)
            field = "Offset"
        return {name: partition[field] for name, partition in partitions_in(response)}

    def offsets_of_any_broker(self, kind, topic, partition_count):
        offsets = {}
        for broker in self.brokers:
            offsets.update(self.offsets(broker, kind, topic, range(partition_count)))
        return offsets

    def coordinator_of_copiers(self):
        """Returns a node, or None if no broker names one."""
        for broker in self.brokers:
            response = self.call(broker, "FindCoordinator", 3, Key=topics.COPIERS_GROUP)
            if response is not None and response["ErrorCode"] == 0:
                return response["NodeId"]
        return None

    def replicas(self):
        """Returns the nodes of each partition."""
        nodes = {}
        for broker in self.brokers:
            for name, partition in partitions_in(self.call(broker, "Metadata", 12, Topics=None)):
                nodes[name] = partition["ReplicaNodes"]
        return nodes

    def call(self, broker, api, version, **request):
        """Returns the response, or None if there is none in time."""
        try:
            if broker not in self.streams:
                host, port = broker.split(":")
                self.streams[broker] = socket.create_connection((host, int(port)), self.timeout).makefile("rwb")
            stream = self.streams[broker]
            stream.write(self.codec.encode_request(api, version, request))
            stream.flush()
            (size,) = struct.unpack(">i", read_exactly(stream, 4))
            return self.codec.decode_response(api, version, read_exactly(stream, size))
        except OSError:
            # A late response must not be taken for that of the next request.
            self.streams.pop(broker, None)
            return None


def read_exactly(stream, size):
    data = stream.read(size)
    if len(data) < size:
        raise ConnectionError("the broker has closed the connection")
    return data


def partitions_in(response):
    """Yields the name and the fields of each partition without an error."""
    if response is None or response.get("ErrorCode", 0) != 0:
        return
    for topic in response["Topics"]:
        for partition in topic["Partitions"]:
            if partition["ErrorCode"] == 0:
                yield topics.partition_name(topic["Name"], partition["PartitionIndex"]), partition
