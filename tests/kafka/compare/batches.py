"""Record batches: builds small ones, and describes fetched ones."""

import struct

from wire import varint

# From the attributes to the number of records. The checksum covers it, and the records.
HEADER = struct.Struct(">hiqqqhii")
# Base offset, size of the rest, leader epoch, magic, checksum.
PREFIX = struct.Struct(">qiibI")
TRANSACTIONAL, CONTROL = 16, 32
NO_PRODUCER = (-1, -1, -1)


def crc_of_byte(byte):
    for _ in range(8):
        byte = byte >> 1 ^ (0x82F63B78 if byte & 1 else 0)
    return byte


CRC_TABLE = [crc_of_byte(byte) for byte in range(256)]


def crc32c(data):
    crc = 0xFFFFFFFF
    for byte in data:
        crc = CRC_TABLE[(crc ^ byte) & 255] ^ crc >> 8
    return crc ^ 0xFFFFFFFF


def signed(number):
    return varint(number << 1 ^ number >> 63)


def build(timestamps, producer=NO_PRODUCER, is_transactional=False, value=b"v"):
    """Returns a batch with one record for each timestamp. `producer` is its id, its epoch and the first sequence."""
    records = b""
    for position, timestamp in enumerate(timestamps):
        record = b"\0" + signed(timestamp - timestamps[0]) + signed(position) + signed(1) + b"k" + signed(len(value)) + value + b"\0"
        records += signed(len(record)) + record
    attributes = TRANSACTIONAL if is_transactional else 0
    count = len(timestamps)
    rest = HEADER.pack(attributes, count - 1, timestamps[0], max(timestamps), *producer, count) + records
    return PREFIX.pack(0, len(rest) + 9, -1, 2, crc32c(rest)) + rest


def describe(data):
    """Returns a message for each whole batch. Kafka may end a response with a part of one."""
    described = []
    while len(data) >= PREFIX.size:
        offset, size, _, _, _ = PREFIX.unpack_from(data)
        batch, data = data[: size + 12], data[size + 12 :]
        if len(batch) < size + 12:
            break
        attributes, last_delta, _, newest, producer, epoch, sequence, count = HEADER.unpack_from(batch, PREFIX.size)
        message = {"BaseOffset": offset, "LastOffset": offset + last_delta, "Count": count, "Attributes": attributes, "ProducerId": producer}
        if attributes & CONTROL:
            # The type of a marker is the second half of its key, which follows five bytes of the record.
            message.update(IsCommit=batch[PREFIX.size + HEADER.size + 8] == 1, MarkerEpoch=epoch)
        else:
            message.update(MaxTimestamp=newest, ProducerEpoch=epoch, BaseSequence=sequence)
        described.append(message)
    return described


def committed(described, aborted_transactions):
    """Returns the batches that a consumer with `isolation.level=read_committed` passes on."""
    later = sorted(aborted_transactions, key=lambda transaction: transaction["FirstOffset"])
    aborting_producers, kept = set(), []
    for batch in described:
        while later and later[0]["FirstOffset"] <= batch["LastOffset"]:
            aborting_producers.add(later.pop(0)["ProducerId"])
        if batch["Attributes"] & CONTROL:
            aborting_producers.discard(batch["ProducerId"])
        elif batch["ProducerId"] not in aborting_producers:
            kept.append(batch)
    return kept
