"""A key-value database whose commit log is in Quipu. Usage: primary.py LOG NAME

It becomes the primary when it starts, and then reads the commands `set KEY VALUE`, `get KEY` and `checkpoint`.
"""

import json
import sys
import uuid

import checkpoints
from client import Cluster, Log, QuipuError
from quipu.v1.checkpoints_pb2 import ListCheckpointsRequest
from quipu.v1.checkpoints_pb2_grpc import CheckpointsStub
from quipu.v1.records_pb2 import AcquireWriterRequest, DescribeWriterRequest
from quipu.v1.records_pb2_grpc import RecordsStub
from quipu.v1.writer_sessions_pb2 import ReportFenceRequest
from quipu.v1.writer_sessions_pb2_grpc import WriterSessionsStub


class Stop(Exception):
    """This process must not act as the primary any longer."""


class Primary:
    # ANCHOR: take-over
    def __init__(self, log, name):
        self.log = log
        self.values = {}
        # Offset of the first record that `values` does not include.
        self.next = 0

        # 1. Fence all earlier primaries. A retry has the same request id, and so does not raise the epoch again.
        request = AcquireWriterRequest(holder=name, request_id=uuid.uuid4().bytes)
        acquired = log.call(RecordsStub, "AcquireWriter", request)
        self.epoch = acquired.epoch
        if acquired.HasField("fenced_session"):
            # The old primary was elected, and answers reads under a lease. This report makes it stop.
            log.cluster.call(WriterSessionsStub, "ReportFence", ReportFenceRequest(session=acquired.fenced_session))

        # 2. Replay their commits. All of them are before `acquired.end`, and no further one can be stored.
        self.restore_newest_checkpoint()
        first = self.next
        for record in log.read(first):
            self.values[record.key.decode()] = record.value.decode()
            self.next = record.offset + 1
        if self.next > acquired.end:
            raise Stop("another primary has taken over during the replay")
        print(f"{name} is the primary under epoch {self.epoch}, and has replayed offsets {first}..{self.next}", flush=True)
    # ANCHOR_END: take-over

    # ANCHOR: restore
    def restore_newest_checkpoint(self):
        listed = self.log.call(CheckpointsStub, "ListCheckpoints", ListCheckpointsRequest())
        if listed.checkpoints:
            newest = listed.checkpoints[-1]
            self.values = json.loads(checkpoints.download(self.log, newest))
            self.next = newest.offset
    # ANCHOR_END: restore

    # ANCHOR: checkpoint
    def store_checkpoint(self):
        state = json.dumps(self.values, sort_keys=True).encode()
        return checkpoints.upload(self.log, self.next, state, writer_epoch=self.epoch)
    # ANCHOR_END: checkpoint

    # ANCHOR: commit
    def set(self, key, value):
        try:
            appended = self.log.append([(key.encode(), value.encode())], writer_epoch=self.epoch)
        except QuipuError as error:
            if error.is_uncertain:
                raise Stop(f"the outcome of the commit is unknown: {error}") from None
            if error.kind == "fenced":
                raise Stop(f"not committed: {error.details.holder} holds epoch {error.details.current_epoch}") from None
            raise Stop(f"not committed: {error}") from None
        # The state changes only after the commit is durable, so no read can see a value that is lost later.
        self.values[key] = value
        self.next = appended.end
        return appended.start
    # ANCHOR_END: commit

    # ANCHOR: get
    def get(self, key):
        value = self.values.get(key)
        # If the epoch is still ours now, no other primary had committed anything when the value was read.
        writer = self.log.call(RecordsStub, "DescribeWriter", DescribeWriterRequest())
        if writer.epoch != self.epoch:
            raise Stop(f"not answered: {writer.holder} holds epoch {writer.epoch}")
        return value
    # ANCHOR_END: get


def main(log_name, name):
    primary = Primary(Log(Cluster.from_environment(), log_name), name)
    for line in sys.stdin:
        match line.split():
            case ["set", key, value]:
                offset = primary.set(key, value)
                print(f"committed at offset {offset}", flush=True)
            case ["get", key]:
                value = primary.get(key)
                print(f"{key} is not set" if value is None else f"{key} is {value}", flush=True)
            case ["checkpoint"]:
                checkpoint = primary.store_checkpoint()
                print(f"stored checkpoint {checkpoint.id} at offset {checkpoint.offset}", flush=True)
            case _:
                print("expected: set KEY VALUE, get KEY, or checkpoint", flush=True)


if __name__ == "__main__":
    try:
        main(*sys.argv[1:])
    except (Stop, QuipuError) as reason:
        sys.exit(f"stopping: {reason}")
    except KeyboardInterrupt:
        pass
