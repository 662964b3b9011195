"""Gives Apache Kafka and Quipu the same random ACLs, and checks that both allow the same requests.

A *set* is the ACLs of one user, together with those for `User:*`. A *round* tries one set for each user at once:

1. Quipu gets the ACLs. Kafka gets those that Quipu has accepted. Both have to list them as they were created.
2. Each user sends each probe to both clusters. Both have to allow it, or to deny it with the same error.
3. Random filters list and delete ACLs, with equal results. Then the remaining ACLs are deleted.
"""

import argparse
import collections
import random
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1] / "compare"))

from client import PASSING, errors_in
from cluster import EVERY_ACL, Cluster
from generation import ALLOW, DENY, EVERYONE, NAMES, odd_acl, ordinary_acl, random_filter, victim_of
from probes import BYSTANDERS_ACL, PROBES, Choice
from wire import Codec

ALLOWED = "allowed"
LISTINGS_PER_ROUND, DELETIONS_PER_ROUND = 20, 5
# With fewer sets, a rare decision may be missing by chance.
MIN_SETS_FOR_COVERAGE = 200
SETS_PER_PROGRESS = 100
MAX_SHOWN = 10


class Comparison:
    def __init__(self, kafka, quipu, loses_denials):
        self.kafka, self.quipu = kafka, quipu
        self.loses_denials = loses_denials
        self.counts = collections.Counter()
        # For each probe, the different decisions of Kafka.
        self.seen = collections.defaultdict(set)
        self.differences = []

    def run_round(self, seeds):
        dice = random.Random(f"round {seeds[0]}")
        users = dict(zip(self.quipu.users, seeds))
        shared = [ordinary_acl(dice, EVERYONE, NAMES[0]) for _ in range(dice.choice([0, 1, 2, 4]))]
        accepted = {EVERYONE: self.offer(shared, [])}
        for user, seed in users.items():
            accepted[user] = self.offer(*acls_of(user, seed))
        acls = {BYSTANDERS_ACL}.union(*accepted.values())
        self.install(acls)

        with ThreadPoolExecutor(len(users)) as pool:
            for (user, seed), decisions in zip(users.items(), pool.map(self.decisions, users, users.values())):
                self.compare_decisions(seed, accepted[user] + accepted[EVERYONE], decisions)

        principals = [EVERYONE, *(f"User:{user}" for user in users)]
        if not self.loses_denials:
            self.compare_filters(dice, principals)
        for cluster in (self.kafka, self.quipu):
            cluster.delete_acls([EVERY_ACL | {"PrincipalFilter": principal} for principal in principals])

    def offer(self, ordinary, odd):
        """Creates ACLs in Quipu, and returns those that it has accepted."""
        offered = ordinary + odd
        accepted = [acl for acl, error in zip(offered, self.quipu.create_acls(offered)) if error == "NONE"]
        self.counts.update({"ACLs": len(offered), "refused": len(offered) - len(accepted)})
        # Quipu refuses a user's grants together with a denial that was to limit them.
        has_odd_denial = any(acl.PermissionType == DENY for acl in odd)
        for acl in ordinary:
            if acl not in accepted and not (has_odd_denial and acl.PermissionType == ALLOW):
                self.differences.append(f"Quipu refuses an ordinary ACL: {acl}")
        return accepted

    def install(self, acls):
        self.quipu.create_acls([BYSTANDERS_ACL])
        assert set(self.kafka.create_acls(sorted(acls))) == {"NONE"}
        self.kafka.await_acls(acls)
        if self.loses_denials:
            denials = {acl for acl in acls if acl.PermissionType == DENY}
            self.quipu.delete_acls([EVERY_ACL | {"PermissionType": DENY}])
            acls = acls - denials
        self.quipu.await_acls(acls)

    def decisions(self, user, seed):
        """Returns each probe with its choice, the decision of Kafka, and that of Quipu."""
        dice = random.Random(f"probes {seed}")
        decisions = []
        for probe in PROBES:
            choice = Choice(seed, *dice.choices(NAMES, k=3))
            decisions.append((probe.__name__, choice, *(decide(probe, cluster.users[user], choice) for cluster in (self.kafka, self.quipu))))
        return decisions

    def compare_decisions(self, seed, acls, decisions):
        self.counts["sets"] += 1
        for name, choice, of_kafka, of_quipu in decisions:
            self.counts["allowed" if of_kafka.startswith(ALLOWED) else "denied"] += 1
            self.seen[name].add(of_kafka)
            if of_kafka != of_quipu:
                listing = "".join(f"\n    {acl}" for acl in acls)
                self.differences.append(f"{name} in set {seed}, {choice}\n  Kafka: {of_kafka}\n  Quipu: {of_quipu}{listing}")

    def compare_filters(self, dice, principals):
        for _ in range(LISTINGS_PER_ROUND):
            acl_filter = random_filter(dice, [None] * len(principals) + principals)
            self.compare_selections("DescribeAcls", acl_filter, *(cluster.list_acls(acl_filter)[0] for cluster in (self.kafka, self.quipu)))
        filters = [random_filter(dice, principals) for _ in range(DELETIONS_PER_ROUND)]
        for acl_filter, *deleted in zip(filters, self.kafka.delete_acls(filters), self.quipu.delete_acls(filters)):
            self.compare_selections("DeleteAcls", acl_filter, *deleted)

    def compare_selections(self, api, acl_filter, of_kafka, of_quipu):
        self.counts.update({"filters": 1, "selected": len(of_kafka)})
        if of_kafka != of_quipu:
            self.differences.append(f"{api} with {acl_filter}\n  Kafka: {of_kafka}\n  Quipu: {of_quipu}")

    def report(self):
        """Prints the result, and returns true if the clusters agree."""
        for difference in self.differences[:MAX_SHOWN]:
            print(difference)
        counts = self.counts
        print(f"{counts['sets']} sets with {counts['ACLs']} ACLs, of which Quipu has refused {counts['refused']}")
        print(f"{len(PROBES)} kinds of requests: Kafka has allowed {counts['allowed']}, and denied {counts['denied']}")
        print(f"{counts['filters']} filters have selected {counts['selected']} ACLs")
        kinds = collections.Counter(difference.split()[0] for difference in self.differences)
        print(f"{len(self.differences)} differences", *(f"{kind}: {count}" for kind, count in kinds.items()), sep=", ")
        constant = [name for name, decisions in self.seen.items() if len(decisions) < 2 and counts["sets"] >= MIN_SETS_FOR_COVERAGE]
        if constant:
            print("no ACL has changed the decision about:", *constant)
        return not self.differences and not constant


def acls_of(user, seed):
    """Returns the ordinary ACLs of a set, and the odd ones."""
    dice = random.Random(seed)
    owner = (dice, f"User:{user}", victim_of(user))
    return [ordinary_acl(*owner) for _ in range(dice.randint(1, 16))], [odd_acl(*owner)] if dice.random() < 0.15 else []


def decide(probe, login, choice):
    """Returns the error with which a cluster denies a probe. Otherwise returns what it shows of the ACLs."""
    result = probe(login, choice)
    answer, shown = result if isinstance(result, tuple) else (result, "")
    assert PASSING.isdisjoint(errors_in(answer)), f"{probe.__name__} has no decision: {answer}"
    denials = {error for error in errors_in(answer) if error.endswith("_AUTHORIZATION_FAILED")}
    # Clients look at the error of a group before those of its topics.
    return min(denials) if denials else f"{ALLOWED} {shown}"


def address(text):
    host, _, port = text.rpartition(":")
    return (host, int(port))


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("jar", help="kafka-clients, for the schemas of the messages")
    parser.add_argument("kafka", type=address)
    parser.add_argument("quipu", type=address)
    parser.add_argument("secrets", type=Path, help="a directory with a file for each user, which has its password")
    parser.add_argument("--sets", type=int, default=1_000)
    parser.add_argument("--first", type=int, default=0, help="the seed of the first set")
    options = parser.parse_args()

    codec = Codec(options.jar)
    secrets = {file.name: file.read_text().strip() for file in sorted(options.secrets.iterdir())}
    kafka, quipu = Cluster(codec, options.kafka, secrets), Cluster(codec, options.quipu, secrets)
    kafka.set_up()
    quipu.set_up()

    comparison = Comparison(kafka, quipu, loses_denials=False)
    seeds = range(options.first, options.first + options.sets)
    per_round = len(quipu.users)
    for start in range(0, len(seeds), per_round):
        comparison.run_round(seeds[start : start + per_round])
        if comparison.counts["sets"] % SETS_PER_PROGRESS == 0:
            print(f"{comparison.counts['sets']} sets, {len(comparison.differences)} differences", flush=True)
    agrees = comparison.report()

    control = Comparison(kafka, quipu, loses_denials=True)
    control.run_round(range(seeds.stop, seeds.stop + per_round))
    print(f"control: without its denials, Quipu differs in {len(control.differences)} decisions of {per_round} sets")
    return 0 if agrees and control.differences else 1


if __name__ == "__main__":
    sys.exit(main())
