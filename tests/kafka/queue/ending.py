"""The end of a run, after the last fault: the work comes to rest, and the driver reads what is stored.

Most waits here ignore their timeout. The history then lacks an event or a record, and a check names it.
"""

import hashlib
import time

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, TopicPartition

import history
import topics
from probes import Probes
from waiting import becomes_true

# Time for which the workers continue without faults, so that each partition gets further records.
CALM_SECONDS = 3


class Ending:
    def __init__(self, options, folder, cluster, workers, recorder):
        self.folder = folder
        self.cluster = cluster
        self.workers = workers
        self.recorder = recorder
        self.patience = options.patience
        self.partition_counts = topics.partition_counts(options.partitions)
        self.probes = Probes(options.jars, cluster.brokers, timeout=5)
        self.sizes_when_healed = None

    def run(self):
        # 1. Every worker has to succeed once more.
        self.recorder.record("healed")
        self.sizes_when_healed = history.sizes(self.folder)
        self.cluster.await_ready()
        self.workers.await_success(self.patience)
        time.sleep(CALM_SECONDS)

        # 2. The producers stop, and the input is final once their transactions have ended.
        self.workers.stop_sending()
        becomes_true(self.producers_have_finished, self.patience)
        last_offsets = self.record_final(topics.INPUT)
        last_offsets |= self.record_final(topics.KEYED)

        # 3. The output is final once the copiers have committed the whole input.
        if self.workers.with_roles(["copy"]):
            becomes_true(lambda: self.copiers_have_passed(last_offsets), self.patience)
        last_offsets |= self.record_final(topics.OUTPUT)
        becomes_true(lambda: self.readers_have_reached(last_offsets), self.patience)
        self.workers.close()

        # 4. Only leaders have served these reads. So each replica leads in turn, and is read again.
        replicas = self.probes.replicas()
        for node in self.cluster.nodes:
            partitions = [name for name in self.partitions_of(*self.partition_counts) if node in replicas.get(name, [])]
            self.record_digests(node, partitions)

    def partitions_of(self, *names):
        return [topics.partition_name(topic, index) for topic in names for index in range(self.partition_counts[topic])]

    def offsets(self, kind, topic):
        return self.probes.offsets_of_any_broker(kind, topic, self.partition_counts[topic])

    def producers_have_finished(self):
        recent = history.load(self.folder, since=self.sizes_when_healed)
        producers = self.workers.with_roles(["produce", "transact"])
        return all((worker.name, "finished") in recent.last_times for worker in producers)

    def copiers_have_passed(self, last_offsets):
        committed = self.offsets("committed", topics.INPUT)
        return all(committed.get(name, -1) > last_offsets[name] for name in self.partitions_of(topics.INPUT) if name in last_offsets)

    def readers_have_reached(self, last_offsets):
        recent = history.load(self.folder, since=self.sizes_when_healed)
        reached = {(reading.worker, reading.partition): reading.offsets[-1] for reading in recent.readings}
        for reader in self.workers.with_roles(["read"]):
            for partition, last_offset in last_offsets.items():
                if reached.get((reader.name, partition), -1) < last_offset:
                    return False
        return True

    def unstable_partitions(self, topic):
        stable_offsets = self.offsets("stable", topic)
        ends = self.offsets("end", topic)
        return [name for name in self.partitions_of(topic) if name not in ends or stable_offsets.get(name) != ends[name]]

    def record_final(self, topic):
        """Records the topic's records once it has no open transaction. Returns the last offset of each partition."""
        if not becomes_true(lambda: not self.unstable_partitions(topic), self.patience):
            self.recorder.record("incident", "open-transaction", f"{self.unstable_partitions(topic)} are not stable up to their ends")
            self.cluster.command("transaction", "list")
        last_offsets = {}
        for partition, offset, key, value in self.read(self.partitions_of(topic)):
            self.recorder.record("final", value, partition, offset, key)
            last_offsets[partition] = offset
        return last_offsets

    def end_probation(self, node, partition):
        """Restarts `node` if it is refused as a leader. A node that has failed repeatedly is reliable after a shutdown."""
        if not self.cluster.command("log", "lead", partition, "--node", node):
            self.cluster.shut_down(node)
            self.cluster.start(node)
            self.cluster.await_ready()

    def record_digests(self, node, partitions):
        if partitions:
            self.end_probation(node, partitions[0])
        for partition in partitions:
            if not becomes_true(lambda: self.cluster.command("log", "lead", partition, "--node", node), self.patience):
                self.recorder.record("incident", "unreadable", f"node {node} cannot lead {partition}")
        digests = {partition: hashlib.sha256() for partition in partitions}
        # Compaction may run between two reads, but it keeps the newest record of each key.
        newest = {}
        for partition, offset, key, value in self.read(partitions):
            line = f"{offset} {key} {value}\n".encode()
            if topics.topic_of(partition) == topics.KEYED:
                newest[partition, key] = line
            else:
                digests[partition].update(line)
        for (partition, _), line in sorted(newest.items()):
            digests[partition].update(line)
        for partition, digest in digests.items():
            self.recorder.record("replica", partition, node, digest.hexdigest()[:16])

    def read(self, partitions):
        """Yields the partition, the offset, the key and the value of each committed record."""
        settings = {
            "bootstrap.servers": self.cluster.brokers,
            "group.id": "driver",
            "isolation.level": "read_committed",
            "enable.auto.commit": False,
            "enable.partition.eof": True,
            "check.crcs": True,
            "fetch.wait.max.ms": 100,
            "fetch.queue.backoff.ms": 10,
            "log_level": 0,
        }
        consumer = Consumer(settings)
        places = [partition.split("/") for partition in partitions]
        consumer.assign([TopicPartition(topic, int(index), OFFSET_BEGINNING) for topic, index in places])
        unfinished = set(partitions)
        deadline = time.monotonic() + self.patience
        while unfinished and time.monotonic() < deadline:
            for message in consumer.consume(2_000, 0.1):
                partition = topics.partition_name(message.topic(), message.partition())
                if not message.error():
                    deadline = time.monotonic() + self.patience
                    key = message.key().decode() if message.key() else history.ABSENT
                    yield partition, message.offset(), key, topics.value_in(message.value())
                elif message.error().code() == KafkaError._PARTITION_EOF:
                    unfinished.discard(partition)
        consumer.close()
        if unfinished:
            self.recorder.record("incident", "unreadable", f"a read has not reached the ends of {sorted(unfinished)}")
