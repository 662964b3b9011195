"""Uploads and downloads checkpoints that fit into memory. docs/reference/grpc.md describes their format."""

import secrets
import struct
import time

from blake3 import blake3

from quipu.v1 import checkpoints_pb2 as messages
from quipu.v1.checkpoints_pb2_grpc import CheckpointsStub

CHUNK_BYTES_LOG2 = 18
CHUNK_BYTES = 2**CHUNK_BYTES_LOG2
MAX_LIST_ENTRIES = 4096
COMMIT_SECONDS = 300

# A list begins with the format's version, its level, and log2 of the average size of a data chunk.
HEADER = struct.Struct("<BBB")
VERSION = 1
LEVEL_LIST = 1
LEVEL_ROOT = 2
# Each entry has the hash of a chunk, and the number of bytes of the state that the chunk stands for.
ENTRY = struct.Struct("<32sQ")


# ANCHOR: upload
def upload(log, offset, state, writer_epoch=None):
    """Stores `state`, which includes exactly the records before `offset`. Returns the checkpoint.

    A primary passes its `writer_epoch`, so that the log refuses the checkpoint once that primary is replaced.
    """
    # A retry has the same request id, and so gets the same upload.
    request = messages.BeginUploadRequest(offset=offset, request_id=secrets.randbits(64), writer_epoch=writer_epoch)
    upload_id = log.call(CheckpointsStub, "BeginUpload", request).upload

    # Store the tree from the bottom up: the data, the lists that name the data, and the root that names the lists.
    data_entries = []
    for data in pieces(state, CHUNK_BYTES):
        data_entries.append((put_chunk(log, upload_id, writer_epoch, data), len(data)))
    list_entries = []
    for entries in pieces(data_entries, MAX_LIST_ENTRIES):
        list_hash = put_chunk(log, upload_id, writer_epoch, encode_list(LEVEL_LIST, entries))
        list_entries.append((list_hash, sum(size for _, size in entries)))
    root = put_chunk(log, upload_id, writer_epoch, encode_list(LEVEL_ROOT, list_entries))

    # The answer has no checkpoint while the replicas are still copying chunks.
    request = messages.CommitCheckpointRequest(upload=upload_id, bytes=len(state), root=root, writer_epoch=writer_epoch)
    deadline = time.monotonic() + COMMIT_SECONDS
    while time.monotonic() < deadline:
        response = log.call(CheckpointsStub, "CommitCheckpoint", request)
        if response.HasField("checkpoint"):
            return response.checkpoint
    raise TimeoutError(f"upload {upload_id} was not committed in time")


def put_chunk(log, upload_id, writer_epoch, data):
    """Adds a chunk to an upload, and returns its hash. Sends the data only if the log does not have it yet."""
    digest = blake3(data).digest()
    request = messages.PutChunksRequest(upload=upload_id, chunks=[messages.Chunk(hash=digest)], writer_epoch=writer_epoch)
    if log.call(CheckpointsStub, "PutChunks", request).missing:
        request.chunks[0].data = data
        log.call(CheckpointsStub, "PutChunks", request)
    return digest
# ANCHOR_END: upload


# ANCHOR: download
def download(log, checkpoint, session=None):
    """Returns the state in a checkpoint."""

    def read_chunk(digest):
        request = messages.ReadChunkRequest(checkpoint=checkpoint.id, hash=digest, session=session)
        data = log.call(CheckpointsStub, "ReadChunk", request).data
        if blake3(data).digest() != digest:
            raise ValueError(f"a chunk of checkpoint {checkpoint.id} does not match its hash")
        return data

    state = bytearray()
    for list_hash in decode_list(LEVEL_ROOT, read_chunk(checkpoint.root)):
        for data_hash in decode_list(LEVEL_LIST, read_chunk(list_hash)):
            state += read_chunk(data_hash)
    if len(state) != checkpoint.bytes:
        raise ValueError(f"checkpoint {checkpoint.id} has {len(state)} bytes: expected {checkpoint.bytes}")
    return bytes(state)
# ANCHOR_END: download


def pieces(sequence, size):
    return (sequence[start : start + size] for start in range(0, len(sequence), size))


def encode_list(level, entries):
    return HEADER.pack(VERSION, level, CHUNK_BYTES_LOG2) + b"".join(ENTRY.pack(*entry) for entry in entries)


def decode_list(expected_level, chunk):
    """Returns the hashes in a list or a root."""
    version, level, _ = HEADER.unpack_from(chunk)
    if (version, level) != (VERSION, expected_level):
        raise ValueError(f"a list has version {version} and level {level}: expected {VERSION} and {expected_level}")
    return [digest for digest, _ in ENTRY.iter_unpack(chunk[HEADER.size :])]
