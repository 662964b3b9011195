"""Finds the differences between two answers, and looks them up in the book's table."""

from dataclasses import dataclass
from pathlib import Path

from client import errors_in

PAGE = Path(__file__).resolve().parents[3] / "docs/reference/kafka-differences.md"
ANY = "any"


@dataclass(frozen=True)
class Difference:
    request: str
    situation: str
    field: str
    kafka: str
    quipu: str

    def __str__(self):
        return f"| {self.request} {self.situation} | {self.field} | {self.kafka} | {self.quipu} |"


@dataclass(frozen=True)
class Row:
    """Each of the first four cells lists its alternatives. A request with a situation counts only in that."""

    cells: tuple
    # False if the two clusters may have different states afterwards, which ends a sequence.
    keeps_state: bool

    def covers(self, difference):
        requests = {difference.request, f"{difference.request} {difference.situation}"}
        fields = {difference.field, difference.field.partition(" of ")[0]}
        values = (requests, fields, {difference.kafka}, {difference.quipu})
        return all(ANY in cell or not value.isdisjoint(cell) for cell, value in zip(self.cells, values))


def documented():
    rows = []
    for line in PAGE.read_text().splitlines():
        cells = [cell.strip() for cell in line.split("|")[1:-1]]
        if len(cells) == 6 and cells[4] in ("same", "differs"):
            alternatives = tuple(tuple(value.strip("`") for value in cell.split(", ")) for cell in cells[:4])
            rows.append(Row(alternatives, cells[4] == "same"))
    return rows


def between(request, situation, of_kafka, of_quipu):
    """Returns all differences. If the errors differ, the other fields mean nothing."""
    errors = [" ".join(sorted(set(errors_in(answer)))) or "NONE" for answer in (of_kafka, of_quipu)]
    if errors[0] != errors[1]:
        return [Difference(request, situation, "error", *errors)]
    return [Difference(request, situation, *found) for found in in_values("answer", of_kafka, of_quipu)]


def in_values(field, one, other):
    if isinstance(one, dict) and isinstance(other, dict):
        setting = f" of {one['Name']}" if "ConfigSource" in one else ""
        return [found for name in one for found in in_values(name + setting, one[name], other.get(name))]
    if isinstance(one, list) and isinstance(other, list) and len(one) == len(other):
        return [found for pair in zip(one, other) for found in in_values(field, *pair)]
    return [] if one == other else [(field, summary(one), summary(other))]


def summary(value):
    if isinstance(value, list):
        return f"{len(value)} elements"
    if isinstance(value, dict):
        return "a value"
    return {None: "null", "": "empty", b"": "empty"}.get(value, str(value))
