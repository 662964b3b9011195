"""Prints orders as a member of the consumer group "billing", until Ctrl-C."""

import sys

from confluent_kafka import Consumer

SETTINGS = {
    "bootstrap.servers": "127.0.0.1:9092,127.0.0.1:9093,127.0.0.1:9094",
    "group.id": "billing",
    # A group without committed offsets begins with the oldest record.
    "auto.offset.reset": "earliest",
    # The client commits only the offsets that `store_offsets` has marked as done.
    "enable.auto.offset.store": False,
}

consumer = Consumer(SETTINGS)
consumer.subscribe(["orders"])
try:
    while True:
        record = consumer.poll(timeout=1)
        if record is None:
            continue
        if record.error():
            print(record.error(), file=sys.stderr)
            continue
        print(f"billing {record.key().decode()} for {record.value().decode()}", flush=True)
        # This comes after the work, so that a crash repeats orders and skips none.
        consumer.store_offsets(record)
except KeyboardInterrupt:
    pass
finally:
    # Commits the stored offsets, and hands the partitions to the other members.
    consumer.close()
