"""Kafka's wire format, by the schemas in Kafka's own jar. It shares no code with Quipu's codec.

A message is a dictionary with Kafka's names of the fields. Missing fields get their defaults.
"""

import functools
import io
import json
import re
import struct
import zipfile

NUMBERS = {"bool": ">?", "int8": ">b", "int16": ">h", "uint16": ">H", "int32": ">i", "int64": ">q"}
CLIENT_ID = b"compare"


class Codec:
    def __init__(self, jar):
        with zipfile.ZipFile(jar) as archive:
            names = [name for name in archive.namelist() if name.startswith("common/message/") and name.endswith(".json")]
            texts = [re.sub(r"(?m)^\s*//.*$", "", archive.read(name).decode()) for name in names]
        schemas = [json.loads(text) for text in texts]
        self.schemas = {schema["name"]: schema for schema in schemas}

    def encode_request(self, api, version, message):
        """Returns a frame with its size."""
        schema = self.schemas[f"{api}Request"]
        form = Form(schema, version)
        out = bytearray(struct.pack(">hhih", schema["apiKey"], version, 0, len(CLIENT_ID)) + CLIENT_ID)
        form.write_tags(out)
        form.write_struct(out, schema["fields"], message)
        return struct.pack(">i", len(out)) + out

    def decode_response(self, api, version, frame):
        schema = self.schemas[f"{api}Response"]
        form = Form(schema, version)
        source = io.BytesIO(frame)
        read_number(source, "int32")
        form.skip_tags(source)
        return form.read_struct(source, schema["fields"])


class Form:
    """One version of one message. Tagged fields are neither written nor read."""

    def __init__(self, schema, version):
        self.version = version
        self.is_flexible = includes(schema["flexibleVersions"], version)
        self.common = {common["name"]: common["fields"] for common in schema.get("commonStructs", [])}

    def present(self, fields):
        return [field for field in fields if includes(field["versions"], self.version) and "tag" not in field]

    def is_nullable(self, field):
        return includes(field.get("nullableVersions", "none"), self.version)

    def members(self, field, kind):
        return field.get("fields") or self.common[kind]

    def write_tags(self, out):
        if self.is_flexible:
            out.append(0)

    def write_length(self, out, length, fixed):
        out += varint(length + 1) if self.is_flexible else struct.pack(NUMBERS[fixed], length)

    def write_struct(self, out, fields, message):
        unknown = set(message) - {field["name"] for field in fields}
        assert not unknown, f"no such fields: {unknown}"
        for field in self.present(fields):
            value = message[field["name"]] if field["name"] in message else default_of(field)
            self.write(out, field, field["type"], value)
        self.write_tags(out)

    def write(self, out, field, kind, value):
        if kind in NUMBERS:
            out += struct.pack(NUMBERS[kind], value)
        elif kind == "uuid":
            out += value
        elif value is None and "fields" in field and not kind.startswith("[]"):
            out += struct.pack(NUMBERS["int8"], -1)
        elif value is None:
            self.write_length(out, -1, "int16" if kind == "string" else "int32")
        elif kind == "string":
            self.write_length(out, len(value.encode()), "int16")
            out += value.encode()
        elif kind in ("bytes", "records"):
            self.write_length(out, len(value), "int32")
            out += value
        elif kind.startswith("[]"):
            self.write_length(out, len(value), "int32")
            for element in value:
                self.write(out, field, kind[2:], element)
        else:
            self.write_struct(out, self.members(field, kind), value)

    def skip_tags(self, source):
        for _ in range(read_varint(source) if self.is_flexible else 0):
            read_varint(source)
            source.read(read_varint(source))

    def read_length(self, source, fixed):
        return read_varint(source) - 1 if self.is_flexible else read_number(source, fixed)

    def read_struct(self, source, fields):
        message = {field["name"]: self.read(source, field, field["type"]) for field in self.present(fields)}
        self.skip_tags(source)
        return message

    def read(self, source, field, kind):
        if kind in NUMBERS:
            return read_number(source, kind)
        if kind == "uuid":
            return source.read(16)
        if kind == "string":
            length = self.read_length(source, "int16")
            return None if length < 0 else source.read(length).decode()
        if kind in ("bytes", "records"):
            length = self.read_length(source, "int32")
            return None if length < 0 else source.read(length)
        if kind.startswith("[]"):
            length = self.read_length(source, "int32")
            return None if length < 0 else [self.read(source, field, kind[2:]) for _ in range(length)]
        if kind == field["type"] and self.is_nullable(field) and read_number(source, "int8") < 0:
            return None
        return self.read_struct(source, self.members(field, kind))


@functools.cache
def includes(versions, version):
    """`versions` is a range of a schema: `none`, `3`, `3+` or `3-5`."""
    if versions == "none":
        return False
    if versions.endswith("+"):
        return version >= int(versions[:-1])
    first, _, last = versions.partition("-")
    return int(first) <= version <= int(last or first)


def default_of(field):
    kind, default = field["type"], field.get("default")
    if default == "null":
        return None
    if kind == "bool":
        return default in (True, "true")
    if kind in NUMBERS:
        return int(str(default or 0), 0)
    if kind.startswith("[]"):
        return []
    return {"string": default or "", "uuid": bytes(16)}.get(kind, b"")


def read_number(source, kind):
    return struct.unpack(NUMBERS[kind], source.read(struct.calcsize(NUMBERS[kind])))[0]


def varint(number):
    out = bytearray()
    while number > 127:
        out.append(number & 127 | 128)
        number >>= 7
    out.append(number)
    return bytes(out)


def read_varint(source):
    number = shift = 0
    while True:
        byte = source.read(1)[0]
        number |= (byte & 127) << shift
        shift += 7
        if byte < 128:
            return number
