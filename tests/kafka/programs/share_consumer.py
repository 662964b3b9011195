"""Prints the values that librdkafka's share consumer gets, and accepts them. Arguments: BROKERS GROUP TOPIC COUNT."""

import sys

from confluent_kafka import ShareConsumer

brokers, group, topic, count = sys.argv[1:]
consumer = ShareConsumer({"bootstrap.servers": brokers, "group.id": group})
consumer.subscribe([topic])
missing = int(count)
while missing > 0:
    for message in consumer.poll(1):
        if message.error():
            sys.exit(str(message.error()))
        print(message.value().decode())
        missing -= 1
failures = [error for error in consumer.commit_sync(30).values() if error]
consumer.close()
sys.exit(str(failures) if failures else 0)
