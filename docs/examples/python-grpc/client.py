"""A small client for Quipu's gRPC protocol. It finds the leader, retries, appends and reads. Use it from one thread."""

import os
import time

import grpc
from grpc_status import rpc_status
from kafka.record.default_records import DefaultRecordBatch, DefaultRecordBatchBuilder

from quipu.v1 import cluster_pb2, error_pb2, records_pb2
from quipu.v1.cluster_pb2_grpc import ClusterStub
from quipu.v1.records_pb2_grpc import RecordsStub

ATTEMPT_SECONDS = 5
RETRY_SECONDS = 30
PAUSE_SECONDS = 0.05

# A stream has no deadline, so pings have to detect a silent node.
CHANNEL_OPTIONS = [
    ("grpc.keepalive_time_ms", 5_000),
    ("grpc.keepalive_timeout_ms", 5_000),
    ("grpc.http2.ping_timeout_ms", 5_000),
    ("grpc.http2.max_pings_without_data", 0),
    ("grpc.max_reconnect_backoff_ms", 1_000),
    ("grpc.max_receive_message_length", -1),
]


# ANCHOR: errors
class QuipuError(Exception):
    """A failed call. `kind` names a field of `quipu.v1.Error`, such as "fenced", and `details` is that field."""

    def __init__(self, failure):
        error = error_pb2.Error(message=failure.details())
        status = rpc_status.from_call(failure)
        if status is not None and status.details:
            status.details[0].Unpack(error)
            self.kind = error.WhichOneof("kind")
        else:
            # The error is from gRPC itself: a timeout, for example, or a broken connection.
            self.kind = "no_answer"
        self.details = getattr(error, self.kind or "", None)
        # True if the call may have taken effect in spite of this error.
        self.is_uncertain = self.kind in ("no_answer", "outcome_unknown", None)
        # If an append has failed, this names its batch for `Log.resolve`.
        self.resolve_request = None
        super().__init__(error.message)
# ANCHOR_END: errors


# ANCHOR: retries
# After these errors, the same request may succeed on another node or a moment later.
TEMPORARY = {"no_answer", "outcome_unknown", "not_leader", "no_such_replica", "unavailable", "overloaded", "throttled"}
# These errors are final for the node that has answered, but another node may know better.
OF_ONE_NODE = {"unknown_log", "other_cluster", "damaged"}


class Retries:
    """The failed attempts of one call."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.deadline = None
        self.excluded = set()
        self.is_uncertain = False

    def prepare_next(self, failure):
        """Chooses the node for the next attempt. Raises a QuipuError if there must be no further attempt."""
        error = QuipuError(failure)
        # A later rejection does not prove that an earlier attempt has failed too.
        self.is_uncertain |= error.is_uncertain
        error.is_uncertain = self.is_uncertain
        if self.deadline is None:
            self.deadline = time.monotonic() + self.cluster.retry_seconds
        if error.kind in OF_ONE_NODE:
            self.excluded.add(self.cluster.address)

        candidates = [address for address in self.cluster.addresses if address not in self.excluded]
        may_retry = error.kind in TEMPORARY or error.kind in OF_ONE_NODE
        if not may_retry or not candidates or time.monotonic() > self.deadline:
            raise error from None

        if error.kind == "throttled":
            time.sleep(error.details.retry_after_ms / 1000)
        elif error.kind == "not_leader" and error.details.address and error.details.address not in self.excluded:
            self.cluster.switch_to(error.details.address)
        else:
            self.cluster.switch_to(candidates[0])
        time.sleep(PAUSE_SECONDS)
# ANCHOR_END: retries


class Cluster:
    """The connections to one cluster. Calls go to the node that has answered last."""

    # ANCHOR: connect
    def __init__(self, addresses, name=None):
        self.addresses = list(addresses)
        self.channels = {}
        self.retry_seconds = RETRY_SECONDS
        self.metadata = [("quipu-cluster-name", name)] if name else []
        self.switch_to(self.addresses[0])

        status = self.call(ClusterStub, "Status", cluster_pb2.StatusRequest(addresses_only=True))
        if status.cluster_id == 0:
            raise ConnectionError(f"{self.address} does not belong to a cluster yet")
        self.id = status.cluster_id
        self.metadata.append(("quipu-cluster-id", str(self.id)))
        self.addresses += [node.address for node in status.nodes if node.address not in self.addresses]
    # ANCHOR_END: connect

    @classmethod
    def from_environment(cls):
        return cls(os.environ["QUIPU_BOOTSTRAP"].split(","), os.environ.get("QUIPU_CLUSTER_NAME"))

    def switch_to(self, address):
        """Uses this node from now on, and moves it to the end of the list, so that all nodes get their turn."""
        self.address = address
        self.addresses = [other for other in self.addresses if other != address] + [address]
        if address not in self.channels:
            self.channels[address] = grpc.insecure_channel(address, CHANNEL_OPTIONS)

    def attempt(self, stub, method, request, timeout=None):
        """Sends a request once."""
        send = getattr(stub(self.channels[self.address]), method)
        return send(request, metadata=self.metadata, timeout=timeout)

    def call(self, stub, method, request):
        """Sends a request until it succeeds. The request has to be safe to repeat."""
        retries = Retries(self)
        while True:
            try:
                return self.attempt(stub, method, request, ATTEMPT_SECONDS)
            except grpc.RpcError as failure:
                retries.prepare_next(failure)


class Log:
    """One log of a cluster."""

    def __init__(self, cluster, name):
        self.cluster = cluster
        self.name = name
        # With this id in each request, no retry can reach a later log of the same name.
        self.id = cluster.call(RecordsStub, "Offsets", records_pb2.OffsetsRequest(log=name)).log_id
        self.producer_id = None
        self.sequence = 0

    def call(self, stub, method, request):
        """Sends a request that is about this log."""
        request.log = self.name
        request.log_id = self.id
        return self.cluster.call(stub, method, request)

    # ANCHOR: append
    def append(self, records, writer_epoch=None):
        """Appends pairs of key and value, all or none. Returns the answer, which has their offsets."""
        try:
            return self._append_batch(records, writer_epoch)
        except QuipuError as error:
            if error.kind != "unknown_producer" or error.is_uncertain:
                raise
        # The log has forgotten the idle producer. Nothing was stored, so a new producer can send the records again.
        return self._append_batch(records, writer_epoch)

    def _append_batch(self, records, writer_epoch):
        if self.producer_id is None:
            self._start_producer()
        # Each retry sends this same batch. The log recognizes it by the producer id and the sequence number.
        batch = encode_batch(records, self.producer_id, self.sequence)
        try:
            response = self.call(RecordsStub, "AppendOne", records_pb2.AppendRequest(batch=batch, writer_epoch=writer_epoch))
        except BaseException as error:
            error.resolve_request = records_pb2.ResolveRequest(producer_id=self.producer_id, sequence=self.sequence)
            # The batch may be stored. Other records under its sequence number would be taken for a retry, and dropped.
            self.producer_id = None
            raise
        self.sequence = (self.sequence + len(records)) % 2**31
        return response.appended

    def _start_producer(self):
        request = cluster_pb2.AllocateProducerRequest(log=self.name)
        try:
            self.producer_id = self.cluster.call(ClusterStub, "AllocateProducer", request).producer_id
        except QuipuError as error:
            # No records were sent, so the append has certainly failed.
            error.is_uncertain = False
            raise
        self.sequence = 0
    # ANCHOR_END: append

    # ANCHOR: resolve
    def resolve(self, error):
        """Settles an append that has failed with an uncertain `error`. Waits for as long as the log is unavailable."""
        while True:
            try:
                return self.call(RecordsStub, "Resolve", error.resolve_request)
            except QuipuError as failure:
                if failure.kind not in TEMPORARY:
                    raise
    # ANCHOR_END: resolve

    # ANCHOR: read
    def read(self, offset, **options):
        """Yields the records from `offset` on. `options` are further fields of ReadRequest, such as follow=True."""
        retries = Retries(self.cluster)
        while True:
            request = records_pb2.ReadRequest(log=self.name, log_id=self.id, offset=offset, **options)
            try:
                for response in self.cluster.attempt(RecordsStub, "Read", request):
                    for record in decode_batches(response.batches):
                        # Batches are never split, so the first one may begin before the offset.
                        if record.offset >= offset:
                            yield record
                    # If the stream breaks, the next one continues here.
                    offset = response.next
                    retries = Retries(self.cluster)
                return
            except grpc.RpcError as failure:
                retries.prepare_next(failure)
    # ANCHOR_END: read


def encode_batch(records, producer_id, sequence):
    builder = DefaultRecordBatchBuilder(
        magic=2,
        compression_type=0,
        is_transactional=False,
        producer_id=producer_id,
        producer_epoch=0,
        base_sequence=sequence,
        # The builder would silently leave out records beyond its limit. The log rejects a batch that is too large.
        batch_size=2**31,
    )
    for position, (key, value) in enumerate(records):
        builder.append(position, timestamp=None, key=key, value=value, headers=[])
    return bytes(builder.build())


def decode_batches(batches):
    for data in batches:
        batch = DefaultRecordBatch(data)
        if not batch.validate_crc():
            raise ValueError(f"the batch at offset {batch.base_offset} has a wrong checksum")
        # A control batch stands for the marker or the aborted records of a transaction.
        if not batch.is_control_batch:
            yield from batch
