"""The topics, users and programs of a small shop, which tests/kafka/cases/migrate.sh moves from Apache Kafka to Quipu.

    shop.py set-up BROKER              creates the topics with their first records, the users and the ACLs
    shop.py settings CLIENT            prints the settings that differ from the defaults, for each topic
    shop.py send CLIENT FILE           sends numbered orders until SIGTERM, and appends the acknowledged ones to FILE
    shop.py bill CLIENT FILE           appends orders to FILE until SIGTERM, as a member of the group `billing`
    shop.py try CLIENT read|write TOPIC   prints `allowed`, `denied` or `no login`

CLIENT is a file with settings of librdkafka. No program knows which system answers.
"""

import signal
import sys
import threading
from pathlib import Path

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import (
    AclBinding,
    AdminClient,
    ConfigResource,
    ConfigSource,
    NewTopic,
    ScramCredentialInfo,
    ScramMechanism,
    UserScramCredentialUpsertion,
)

PATIENCE = 60
ORDER_INTERVAL = 0.01
# Number of records at the start of each partition of `orders` that Kafka has deleted. So the copy gets other offsets.
EXPIRED_ORDERS = 1000
# The first of January 2020, in ms.
LONG_AGO = 1_577_836_800_000

# The number of partitions and the settings of each topic.
TOPICS = {
    "orders": (3, {"retention.ms": "3153600000000"}),
    "prices": (1, {"cleanup.policy": "compact", "min.cleanable.dirty.ratio": "0.01", "segment.bytes": "1048576"}),
    "salaries": (1, {"retention.ms": "-1", "remote.log.copy.disable": "false"}),
    "scans": (1, {"max.message.bytes": "104857600", "compression.type": "zstd"}),
    "visits": (2, {"message.timestamp.type": "LogAppendTime"}),
}
USERS = {
    "shop": ScramMechanism.SCRAM_SHA_512,
    "billing": ScramMechanism.SCRAM_SHA_256,
    "analyst": ScramMechanism.SCRAM_SHA_512,
    "mirror": ScramMechanism.SCRAM_SHA_512,
}
ACLS = [
    ("shop", "ALLOW", "WRITE", "TOPIC", "LITERAL", "orders"),
    ("shop", "ALLOW", "WRITE", "TOPIC", "PREFIXED", "visit"),
    ("billing", "ALLOW", "READ", "TOPIC", "LITERAL", "orders"),
    ("billing", "ALLOW", "READ", "GROUP", "LITERAL", "billing"),
    ("analyst", "ALLOW", "READ", "TOPIC", "LITERAL", "*"),
    ("analyst", "DENY", "READ", "TOPIC", "LITERAL", "salaries"),
]


def settings_in(client):
    return dict(line.split("=", 1) for line in Path(client).read_text().splitlines())


def wait_for(futures):
    for future in futures.values():
        future.result(PATIENCE)


def raise_if_failed(error, _record):
    if error:
        raise KafkaException(error)


def stop_event():
    stop = threading.Event()
    signal.signal(signal.SIGTERM, lambda *_: stop.set())
    return stop


def set_up(broker):
    admin = AdminClient({"bootstrap.servers": broker, "log_level": 3})
    wait_for(admin.create_topics([NewTopic(name, count, config=config) for name, (count, config) in TOPICS.items()]))
    credentials = [
        UserScramCredentialUpsertion(user, ScramCredentialInfo(mechanism, 4096), f"{user}-password".encode())
        for user, mechanism in USERS.items()
    ]
    wait_for(admin.alter_user_scram_credentials(credentials))
    acls = [
        AclBinding(resource, name, pattern, f"User:{user}", "*", operation, permission)
        for user, permission, operation, resource, pattern, name in ACLS
    ]
    wait_for(admin.create_acls(acls))

    producer = Producer({"bootstrap.servers": broker, "message.max.bytes": 10 << 20, "on_delivery": raise_if_failed})
    order_partitions = range(TOPICS["orders"][0])
    for partition in order_partitions:
        for _ in range(EXPIRED_ORDERS):
            producer.produce("orders", "expired", partition=partition)
    for number in range(100):
        producer.produce("prices", key=f"item-{number}", value=f"{number}.99")
        producer.produce("salaries", key=f"employee-{number}", value="secret", timestamp=LONG_AGO)
        producer.produce("visits", key=f"page-{number}", value="seen", timestamp=LONG_AGO)
    producer.produce("scans", bytes(range(256)).hex() * 4096)
    assert producer.flush(PATIENCE) == 0
    wait_for(admin.delete_records([TopicPartition("orders", number, EXPIRED_ORDERS) for number in order_partitions]))


def print_settings(client):
    admin = AdminClient({**settings_in(client), "log_level": 3})
    described = admin.describe_configs([ConfigResource("TOPIC", topic) for topic in TOPICS])
    for resource, future in described.items():
        entries = future.result(PATIENCE).values()
        own = [entry for entry in entries if ConfigSource(entry.source) == ConfigSource.DYNAMIC_TOPIC_CONFIG]
        print(f"{resource.name:9}", *sorted(f"{entry.name}={entry.value}" for entry in own))


def send(client, file):
    stop = stop_event()
    producer = Producer({**settings_in(client), "enable.idempotence": True, "log_level": 3})
    with open(file, "a", buffering=1) as acknowledged:

        def note(error, record):
            raise_if_failed(error, record)
            print(record.value().decode(), file=acknowledged)

        number = len(Path(file).read_text().splitlines())
        while not stop.wait(ORDER_INTERVAL):
            number += 1
            producer.produce("orders", key=f"customer-{number % 50}", value=str(number), on_delivery=note)
            producer.poll(0)
        assert producer.flush(PATIENCE) == 0


def bill(client, file):
    stop = stop_event()
    group = {"group.id": "billing", "auto.offset.reset": "earliest", "auto.commit.interval.ms": 500}
    consumer = Consumer({**settings_in(client), **group})
    consumer.subscribe(["orders"])
    with open(file, "a", buffering=1) as billed:
        while not stop.is_set():
            for record in consumer.consume(100, 0.1):
                raise_if_failed(record.error(), record)
                print(record.value().decode(), file=billed)
    # This commits the last offsets.
    consumer.close()


def attempt(client, action, topic):
    """Reads or writes one record, and prints how the cluster has decided."""
    # The first error of the attempt, or None after its success.
    outcomes = []
    settings = {**settings_in(client), "error_cb": outcomes.append, "log_level": 0}
    if action == "write":
        producer = Producer(settings)
        producer.produce(topic, "seen", timestamp=LONG_AGO, on_delivery=lambda error, _record: outcomes.append(error))
        while not outcomes:
            producer.poll(0.1)
    else:
        # librdkafka needs the name of a group, and reports its denial. Reading does not depend on it.
        consumer = Consumer({**settings, "group.id": "unused", "enable.auto.commit": False})
        consumer.assign([TopicPartition(topic, 0, OFFSET_BEGINNING)])
        while not outcomes:
            for record in consumer.consume(1, 0.1):
                if record.error() != KafkaError.GROUP_AUTHORIZATION_FAILED:
                    outcomes.append(record.error())
    refusals = {KafkaError.TOPIC_AUTHORIZATION_FAILED: "denied", KafkaError._AUTHENTICATION: "no login"}
    error = outcomes[0]
    print("allowed" if error is None else refusals.get(error.code(), error))


COMMANDS = {"set-up": set_up, "settings": print_settings, "send": send, "bill": bill, "try": attempt}
COMMANDS[sys.argv[1]](*sys.argv[2:])
