"""Appends each line of its input exactly once, even across an outage. Usage: append_once.py LOG"""

import sys

from client import Cluster, Log, QuipuError


# ANCHOR: append-once
def append_once(log, records):
    while True:
        try:
            return log.append(records)
        except QuipuError as error:
            if not error.is_uncertain:
                raise
            print("the outcome is unknown: resolving", flush=True)
            resolved = log.resolve(error)

        match resolved.WhichOneof("outcome"):
            case "appended":
                return resolved.appended
            case "not_appended":
                # The first copy can never be stored now, so a second one is safe.
                continue
            case _:
                sys.exit("the log has forgotten the append: read the log to see whether it is stored")
# ANCHOR_END: append-once


def main(log_name):
    cluster = Cluster.from_environment()
    # Give up early, so that a short outage is enough to show an unknown outcome.
    cluster.retry_seconds = 4
    log = Log(cluster, log_name)
    print(f"appending to {log_name}", flush=True)
    for line in sys.stdin:
        appended = append_once(log, [(None, line.rstrip("\n").encode())])
        print(f"appended at {appended.start}..{appended.end}", flush=True)


if __name__ == "__main__":
    try:
        main(*sys.argv[1:])
    except QuipuError as error:
        sys.exit(f"{error.kind}: {error}")
    except KeyboardInterrupt:
        pass
