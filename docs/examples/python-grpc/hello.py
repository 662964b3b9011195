"""Appends its arguments to a log, and prints the whole log. Usage: hello.py LOG VALUE…"""

import sys

from client import Cluster, Log, QuipuError

name, *values = sys.argv[1:]
try:
    log = Log(Cluster.from_environment(), name)
    appended = log.append([(None, value.encode()) for value in values])
    print(f"appended at {appended.start}..{appended.end}")
    for record in log.read(0):
        print(record.offset, record.value.decode())
except QuipuError as error:
    sys.exit(f"{error.kind}: {error}")
