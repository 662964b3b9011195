"""A cache with the newest value of each key of a log. It keeps its state in the file NAME.json."""

import argparse
import json
import os
import secrets
import sys
from pathlib import Path

import checkpoints
from client import Cluster, Log, QuipuError
from quipu.v1.checkpoints_pb2 import ListCheckpointsRequest
from quipu.v1.checkpoints_pb2_grpc import CheckpointsStub
from quipu.v1.error_pb2 import CheckpointRefused
from quipu.v1.resync_pb2 import SessionReport


class Cache:
    def __init__(self, log, name):
        self.log = log
        self.path = Path(f"{name}.json")
        # The report only labels the session's reads, for `quipu resync list`.
        self.session = SessionReport(id=secrets.randbits(64), name=name)
        self.values = {}
        # Offset of the first record that `values` does not include.
        self.next = 0
        if self.path.exists():
            self.load()

    # ANCHOR: position
    def save(self):
        """Saves the values and their position in one atomic step, so that a crash cannot separate them."""
        saved = {"cluster": self.log.cluster.id, "log": self.log.id, "next": self.next, "values": self.values}
        temporary = self.path.with_suffix(".new")
        with temporary.open("w") as file:
            json.dump(saved, file)
            file.flush()
            os.fsync(file.fileno())
        # A power failure may undo the rename. The older file is still consistent, and the cache replays the rest.
        temporary.replace(self.path)

    def load(self):
        saved = json.loads(self.path.read_text())
        if saved["cluster"] != self.log.cluster.id or saved["log"] != self.log.id:
            sys.exit(f"{self.path} was made from another log: check the names, or delete the file")
        self.values = saved["values"]
        self.next = saved["next"]
    # ANCHOR_END: position

    # ANCHOR: resync
    def resync(self, follow):
        """Brings the cache to the end of the log. With `follow`, it then applies new records for ever."""
        while True:
            try:
                self.restore_checkpoint_if_needed()
                self.catch_up()
                if follow:
                    self.follow()
                return
            except QuipuError as error:
                was_trimmed = error.kind == "out_of_range"
                was_deleted = error.kind == "checkpoint_refused" and error.details.reason == CheckpointRefused.REASON_GONE
                # A session keeps nothing from being deleted. If the log has moved on meanwhile, plan again.
                if not (was_trimmed or was_deleted):
                    raise

    def restore_checkpoint_if_needed(self):
        listed = self.log.call(CheckpointsStub, "ListCheckpoints", ListCheckpointsRequest())
        if self.next > listed.end:
            sys.exit(f"{self.path} is at offset {self.next}, but the log ends at {listed.end}")
        if self.next < listed.start and not listed.checkpoints:
            sys.exit(f"cannot catch up: offset {self.next} was trimmed, and the log has no checkpoint")
        if listed.checkpoints and (self.next == 0 or self.next < listed.start):
            newest = listed.checkpoints[-1]
            self.values = json.loads(checkpoints.download(self.log, newest, self.session))
            self.next = newest.offset
            print(f"restored checkpoint {newest.id} at offset {newest.offset}", flush=True)

    def catch_up(self):
        first = self.next
        # A background read is slowed down while the node is busy with appends.
        for record in self.log.read(self.next, background=True, session=self.session):
            self.apply(record)
        self.save()
        print(f"applied offsets {first}..{self.next}, and has {len(self.values)} keys", flush=True)

    def follow(self):
        for record in self.log.read(self.next, follow=True, session=self.session):
            self.apply(record)
            print(f"applied offset {record.offset}, and has {len(self.values)} keys", flush=True)
    # ANCHOR_END: resync

    def apply(self, record):
        if record.value is None:
            self.values.pop(record.key.decode(), None)
        else:
            self.values[record.key.decode()] = record.value.decode()
        self.next = record.offset + 1

    def store_checkpoint(self):
        # With a stable order, equal states have equal bytes, and so share their chunks.
        state = json.dumps(self.values, sort_keys=True).encode()
        checkpoint = checkpoints.upload(self.log, self.next, state)
        print(f"stored checkpoint {checkpoint.id} at offset {checkpoint.offset}, {checkpoint.bytes} bytes")


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("log")
    parser.add_argument("name")
    afterwards = parser.add_mutually_exclusive_group()
    afterwards.add_argument("--checkpoint", action="store_true", help="store a checkpoint after catching up")
    afterwards.add_argument("--follow", action="store_true", help="apply new records until Ctrl-C")
    arguments = parser.parse_args()

    cache = Cache(Log(Cluster.from_environment(), arguments.log), arguments.name)
    cache.resync(arguments.follow)
    if arguments.checkpoint:
        cache.store_checkpoint()


if __name__ == "__main__":
    try:
        main()
    except QuipuError as error:
        sys.exit(f"{error.kind}: {error}")
    except KeyboardInterrupt:
        pass
