"""Steps of plain and idempotent producers, and of readers. A step gets a client, and a source of chance."""

from dataclasses import dataclass, field

import batches
from client import ANY_NODE, PARTITION, errors_in

PARTITIONS = 2
READ_COMMITTED = 1
# Timestamps with a special meaning in ListOffsets.
LATEST, EARLIEST, NEWEST_RECORD = -1, -2, -3
# Kafka recognizes the repetition of so many batches.
REMEMBERED_BATCHES = 5


@dataclass
class Producer:
    id: int
    epoch: int
    # For each partition, the next sequence and the last stored batches.
    sequences: dict = field(default_factory=dict)
    stored: dict = field(default_factory=dict)
    # The partitions whose last batch belongs to a transaction that has ended.
    ended: set = field(default_factory=set)

    def begin_epoch(self, epoch):
        self.epoch = epoch
        self.sequences = {}


def create_topic(client):
    topic = {"Name": client.name, "NumPartitions": PARTITIONS, "ReplicationFactor": -1}
    client.call_quietly((ANY_NODE,), "CreateTopics", 7, Topics=[topic], timeoutMs=30_000)
    client.await_true(lambda: not errors_in(client.describe_topic()), "the topic")
    client.comparable(client.describe_topic())
    for partition in range(PARTITIONS):
        client.await_true(lambda: not errors_in(ask_for_offset(client.call_quietly, client, partition, LATEST)), "a leader")


def delete_topic(client):
    client.call_quietly((ANY_NODE,), "DeleteTopics", 5, TopicNames=[client.name], TimeoutMs=30_000)


def any_partition(chance):
    """Now and then one that does not exist."""
    return 7 if chance.random() < 0.03 else chance.randrange(PARTITIONS)


def timestamps(client, chance):
    return [client.epoch_ms + chance.randrange(10) for _ in range(chance.randint(1, 3))]


def send(client, version, partition, batch, acks=-1, transactional_id=None):
    """Returns true if the batch is stored."""
    topic = {"Name": client.name, "PartitionData": [{"Index": partition, "Records": batch}]}
    message = {"TransactionalId": transactional_id, "Acks": acks, "TimeoutMs": 30_000, "TopicData": [topic]}
    return not errors_in(client.call((PARTITION, partition), "Produce", version, **message))


def produce_plainly(client, chance):
    batch = batches.build(timestamps(client, chance))
    fault = chance.choices([None, "checksum", "acks", "empty"], [20, 1, 1, 1])[0]
    if fault == "checksum":
        batch = batch[:-1] + b"\1"
    acks = 2 if fault == "acks" else chance.choice([-1, 1])
    send(client, chance.randint(7, 12), any_partition(chance), b"" if fault == "empty" else batch, acks)


def produce_idempotently(client, chance):
    key = ("producer", chance.randrange(2))
    if key not in client.state:
        answer = client.call((ANY_NODE,), "InitProducerId", chance.randint(1, 5), TransactionalId=None)
        client.state[key] = Producer(answer["ProducerId"], answer["ProducerEpoch"])
    producer = client.state[key]
    version, partition = chance.randint(7, 12), chance.randrange(PARTITIONS)
    stored = producer.stored.setdefault(partition, [])
    manner = chance.choices(["next", "repeat", "gap", "overlap", "new epoch", "old epoch"], [10, 4, 1, 1, 1, 1])[0]
    if manner == "repeat" and stored:
        send(client, version, partition, chance.choice(stored[-REMEMBERED_BATCHES:]))
        return
    if manner == "new epoch":
        producer.begin_epoch(producer.epoch + 1)
    epoch = max(0, producer.epoch - (manner == "old epoch"))
    sequence = max(0, producer.sequences.get(partition, 0) + {"gap": 2, "overlap": -1}.get(manner, 0))
    if not stored and sequence > 0:
        client.situation = "with a gap before its first batch"
    times = timestamps(client, chance)
    batch = batches.build(times, (producer.id, epoch, sequence))
    if send(client, version, partition, batch) and epoch == producer.epoch:
        producer.sequences[partition] = sequence + len(times)
        stored.append(batch)


def fetch(client, chance):
    offset = chance.choice([0, 0, chance.randrange(8)])
    fetch_from(client, chance.randint(4, 12), any_partition(chance), offset, chance.randrange(2), chance.choice([1, 1 << 20]))


def fetch_from(client, version, partition, offset, isolation, max_bytes=1 << 20):
    wanted = {"Partition": partition, "FetchOffset": offset, "PartitionMaxBytes": max_bytes}
    topics = [{"Topic": client.name, "Partitions": [wanted]}]
    answer = client.call((PARTITION, partition), "Fetch", version, MaxWaitMs=0, MinBytes=1, IsolationLevel=isolation, Topics=topics)
    fetched = answer["Responses"][0]["Partitions"][0]
    fetched["Records"] = batches.describe(fetched["Records"] or b"")
    fetched["NextOffset"] = fetched["Records"][-1]["LastOffset"] + 1 if fetched["Records"] else offset
    if isolation == READ_COMMITTED:
        fetched["Records"] = batches.committed(fetched["Records"], fetched["AbortedTransactions"] or [])


def ask_for_offset(call, client, partition, timestamp, isolation=0):
    topics = [{"Name": client.name, "Partitions": [{"PartitionIndex": partition, "Timestamp": timestamp}]}]
    return call((PARTITION, partition), "ListOffsets", 7, ReplicaId=-1, IsolationLevel=isolation, Topics=topics)


def offset_in(answer):
    return answer["Topics"][0]["Partitions"][0]["Offset"]


def list_offsets(client, chance):
    timestamp = chance.choice([LATEST, EARLIEST, NEWEST_RECORD, client.epoch_ms + chance.randrange(12)])
    if client.epochs and timestamp not in (LATEST, EARLIEST):
        client.situation = "by time among markers"
    partition = any_partition(chance)
    found = offset_in(ask_for_offset(client.call, client, partition, timestamp, chance.randrange(2)))
    if timestamp == NEWEST_RECORD and 0 <= found < offset_in(ask_for_offset(client.call_quietly, client, partition, EARLIEST)):
        client.classify("of a newest record that was deleted")


def delete_records(client, chance):
    partition = any_partition(chance)
    topics = [{"Name": client.name, "Partitions": [{"PartitionIndex": partition, "Offset": chance.randint(-2, 6)}]}]
    client.call((PARTITION, partition), "DeleteRecords", chance.randint(0, 2), Topics=topics, TimeoutMs=30_000)


def describe_producers(client, chance):
    partition = any_partition(chance)
    if client.epochs:
        client.situation = "of transactional producers"
    client.call((PARTITION, partition), "DescribeProducers", 0, Topics=[{"Name": client.name, "PartitionIndexes": [partition]}])


def read_everything(client, _chance):
    for partition in range(PARTITIONS):
        start = offset_in(ask_for_offset(client.call, client, partition, EARLIEST))
        for isolation in (0, 1):
            ask_for_offset(client.call, client, partition, LATEST, isolation)
            fetch_from(client, 12, partition, start, isolation)
