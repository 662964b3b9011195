"""Prints page views, as one member of a consumer group. Usage: watch.py GROUP"""

import json
import sys

from confluent_kafka import Consumer

consumer = Consumer({
    "bootstrap.servers": "127.0.0.1:9092,127.0.0.1:9093,127.0.0.1:9094",
    "group.id": sys.argv[1],
    # A new group begins with the oldest view that the topic still has.
    "auto.offset.reset": "earliest",
    # The client commits in the background, but only the offsets that the loop below has stored.
    "enable.auto.offset.store": False,
    "auto.commit.interval.ms": 1000,
})


def report_assignment(_, partitions):
    print("reading the partitions", [partition.partition for partition in partitions], flush=True)


consumer.subscribe(["page-views"], on_assign=report_assignment)
try:
    while True:
        message = consumer.poll(0.5)
        if message is None:
            continue
        if message.error():
            print(message.error(), file=sys.stderr)
            continue
        view = json.loads(message.value())
        print(f"{message.key().decode()} viewed {view['page']}", flush=True)
        # The view counts as done only now. After a crash it may be processed again, but it is never skipped.
        consumer.store_offsets(message)
except KeyboardInterrupt:
    pass
finally:
    # Commits, and hands the partitions to the other members at once.
    consumer.close()
