"""Writes log files, and prints the lines that have arrived elsewhere.

  logs.py write DIRECTORY SIGNAL [SOURCE]   appends generated lines, or those of SOURCE/*.log, to files in DIRECTORY
  logs.py messages                          prints the message of each JSON record on the input
  logs.py indexed ADDRESS                   prints the message of each document in Elasticsearch's index "logs"
"""

import http.client
import json
import random
import sys
import time
from datetime import datetime, timedelta
from pathlib import Path

LINES = 30_000
TEMPLATES = [
    ("auth.log", "{time:%b %d %X} gate sshd[{id}]: Failed password for {user} from {host} port {port} ssh2"),
    ("auth.log", "{time:%b %d %X} gate sshd[{id}]: Accepted publickey for {user} from {host} port {port} ssh2"),
    ("auth.log", "{time:%b %d %X} gate sshd[{id}]: pam_unix(sshd:session): session closed for user {user}"),
    ("access.log", '{host} - {user} [{time:%d/%b/%Y:%X} +0000] "GET /orders/{id} HTTP/1.1" 200 {size} "-" "curl/8.5.0"'),
    ("access.log", '{host} - - [{time:%d/%b/%Y:%X} +0000] "POST /carts/{id} HTTP/1.1" 503 {size} "-" "Mozilla/5.0"'),
    ("postgresql.log", "{time:%F %X} UTC [{id}] LOG:  connection authorized: user={user} database=shop"),
    ("shop.log", "{time:%FT%XZ} INFO  checkout: order {id} of {user} is paid: {size} €"),
    ("shop.log", "{time:%FT%XZ} WARN  checkout: retrying order {id}: {host}:{port} timed out after {size} ms"),
]


def generated_lines():
    dice, began = random.Random(1), datetime.now() - timedelta(seconds=LINES)
    for number in range(LINES):
        name, template = dice.choice(TEMPLATES)
        yield name, template.format(
            time=began + timedelta(seconds=number),
            id=1000 + number,
            user=dice.choice(["ann", "bob", "deploy", "postgres", "root"]),
            host=f"203.0.113.{dice.randrange(1, 255)}",
            port=dice.randrange(32768, 61000),
            size=dice.randrange(20, 5000),
        )


def real_lines(source):
    for path in sorted(Path(source).glob("*.log")):
        # rsyslog skips empty lines.
        yield from ((path.name, line) for line in path.read_text("utf-8", "replace").splitlines() if line)


def write(directory, signal, source=None):
    """Writes slowly until the file `signal` exists. The last quarter waits for it, so that it follows a fault."""
    lines = list(real_lines(source) if source else generated_lines())
    files = {name: Path(directory, name).open("a", buffering=1, encoding="utf-8") for name in dict(lines)}
    for number, (name, line) in enumerate(lines):
        while not Path(signal).exists():
            time.sleep(0.001)
            if number < len(lines) * 3 / 4:
                break
        files[name].write(line + "\n")


def messages():
    for record in filter(str.strip, sys.stdin):
        print(json.loads(record)["message"])


def indexed(address):
    connection = http.client.HTTPConnection(address, timeout=60)

    def post(path, **body):
        connection.request("POST", path, json.dumps(body), {"Content-Type": "application/json"})
        return json.load(connection.getresponse())

    page = post("/logs/_search?scroll=1m", size=5000, sort="_doc")
    while hits := page["hits"]["hits"]:
        for hit in hits:
            print(hit["_source"]["message"])
        page = post("/_search/scroll", scroll="1m", scroll_id=page["_scroll_id"])


if __name__ == "__main__":
    {"write": write, "messages": messages, "indexed": indexed}[sys.argv[1]](*sys.argv[2:])
