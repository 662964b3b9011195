"""The ports of the nodes, and packet filters between them. scripts/check-queue gives a run a network of its own.

All nodes have the same address. Each runs with a group id of its own, by which a filter recognizes its packets.
"""

import subprocess

HOST = "127.0.0.1"


def peer_port(node):
    return 7000 + node


def http_port(node):
    return 8000 + node


def kafka_port(node):
    return 9000 + node


def group_id(node):
    return 22000 + node


def set_up():
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    nft("add table ip faults")
    nft("add chain ip faults drops { type filter hook output priority 0; }")


def cut_link(one, other):
    drop(f"meta skgid {group_id(one)} tcp dport {peer_port(other)}")
    drop(f"meta skgid {group_id(other)} tcp dport {peer_port(one)}")


def drop_responses(node):
    """Lets the requests of clients reach the node, but not its responses reach them."""
    drop(f"tcp sport {kafka_port(node)}")


def heal():
    nft("flush chain ip faults drops")


def drop(packets):
    nft(f"add rule ip faults drops {packets} drop")


def nft(command):
    subprocess.run(["nft", command], check=True)
