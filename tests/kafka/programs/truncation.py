"""Prints the records of partition 0, and the offset of a truncation if librdkafka reports one.

    truncation.py BROKERS TOPIC POLICY

POLICY is the setting auto.offset.reset.
"""

import re
import sys

from confluent_kafka import Consumer, TopicPartition

BROKERS, TOPIC, POLICY = sys.argv[1:]

settings = {"bootstrap.servers": BROKERS, "group.id": POLICY, "auto.offset.reset": POLICY, "enable.auto.commit": False}
consumer = Consumer(settings)
consumer.assign([TopicPartition(TOPIC, 0, 0)])
while True:
    message = consumer.poll()
    if not message.error():
        print(message.value().decode(), flush=True)
    elif truncation := re.search(r"truncation detected.*end offset is (\d+)", message.error().str()):
        print(f"truncated-at-{truncation[1]}", flush=True)
        break
    else:
        print(message.error(), file=sys.stderr)
