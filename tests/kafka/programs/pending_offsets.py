"""A consumer gets a further partition while it waits for an offset that an open transaction has sent.

    pending_offsets.py BROKERS TOPIC

The topic has two partitions, and is empty. Prints the first offset that the consumer receives, which has to be 2.
"""

import sys

from confluent_kafka import Consumer, Producer, TopicPartition

BROKERS, TOPIC = sys.argv[1:]
PATIENCE = 60
# Time in which the consumer asks for its offsets several times, in seconds.
ASKING = 3

producer = Producer({"bootstrap.servers": BROKERS, "transactional.id": TOPIC})
consumer = Consumer({"bootstrap.servers": BROKERS, "group.id": TOPIC, "auto.offset.reset": "earliest", "enable.auto.commit": False})
producer.init_transactions(PATIENCE)
producer.begin_transaction()
for value in ["first", "second", "third"]:
    producer.produce(TOPIC, value, partition=0)
producer.commit_transaction(PATIENCE)
# Finds the group's coordinator.
consumer.committed([TopicPartition(TOPIC, 0)], PATIENCE)

producer.begin_transaction()
producer.send_offsets_to_transaction([TopicPartition(TOPIC, 0, 2)], consumer.consumer_group_metadata(), PATIENCE)
consumer.incremental_assign([TopicPartition(TOPIC, 0)])
consumer.incremental_assign([TopicPartition(TOPIC, 1)])
early = consumer.poll(ASKING)
producer.commit_transaction(PATIENCE)

print((early or consumer.poll(PATIENCE)).offset())
