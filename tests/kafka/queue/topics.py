"""The topics of the workload. A partition is named like its log, such as `in/2`.

    produce ──▶ in ──▶ copy ──▶ out          read: all three topics
    transact ─▶ in, keyed                    probe: the offsets of `in`

Every value is unique. A copy has a value of its own, followed by `<` and the value of its source.
"""

INPUT = "in"
OUTPUT = "out"
# This topic is compacted, so a record may vanish once a later one has its key.
KEYED = "keyed"
KEYED_PARTITIONS = 2
COPIERS_GROUP = "copiers"
COPY_MARK = "<"


def partition_counts(partitions):
    return {INPUT: partitions, OUTPUT: partitions, KEYED: KEYED_PARTITIONS}


def partition_name(topic, index):
    return f"{topic}/{index}"


def topic_of(partition):
    return partition.partition("/")[0]


def source_of(value):
    """Returns the value that was copied, or None if `value` is no copy."""
    return value.partition(COPY_MARK)[2] or None


def value_in(payload):
    """Returns the value in the bytes of a record, which end with a space and padding."""
    return payload.decode().partition(" ")[0]
