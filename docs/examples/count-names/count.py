"""Counts the names that `quipu resync --own-position` prints. The argument is the directory of --state."""

import json
import os
import sys
from pathlib import Path

directory = Path(sys.argv[1])


def load(name):
    path = directory / name
    return json.loads(path.read_text()) if path.exists() else None


def save(name, value):
    """Replaces a file in one step, so that a crash leaves either the old one or the new one."""
    new = directory / f"{name}.new"
    with new.open("w") as file:
        json.dump(value, file)
        file.flush()
        os.fsync(file.fileno())
    new.replace(directory / name)


# The files of `quipu resync` are in place at the first record, or at the end of the input.
line = sys.stdin.readline()
position = load("position")
if position is None:
    sys.exit("the resync has failed")
state = load("count") or {"next": 0, "names": 0}

# A checkpoint that is newer than the state replaces it.
if position.get("checkpoint_offset", 0) > state["next"]:
    names = (directory / "checkpoint").read_text().splitlines()
    state = {"next": position["checkpoint_offset"], "names": len(names)}
    save("count", state)

# A line without its end was cut off, and is printed again by the next run.
while line.endswith("\n"):
    offset = json.loads(line)["offset"]
    # After a crash, records that the state includes already may be printed again.
    if offset >= state["next"]:
        state = {"next": offset + 1, "names": state["names"] + 1}
        # The state is saved first. So the position is never ahead of it.
        save("count", state)
        save("position", {"cluster": position["cluster"], "log": position["log"], "next": state["next"]})
    line = sys.stdin.readline()

print(state["names"], "names")
