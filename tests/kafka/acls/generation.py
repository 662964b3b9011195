"""Random ACLs and filters, over few names, so that they often apply to the same resource."""

from typing import NamedTuple

ANY, MATCH, LITERAL, PREFIXED = 1, 2, 3, 4
TOPIC, GROUP, CLUSTER, TRANSACTIONAL_ID, DELEGATION_TOKEN = 2, 3, 4, 5, 6
DENY, ALLOW = 2, 3
ALL, READ, WRITE, CREATE, DELETE, ALTER, DESCRIBE, CLUSTER_ACTION, DESCRIBE_CONFIGS, ALTER_CONFIGS, IDEMPOTENT_WRITE = range(2, 13)
TWO_PHASE_COMMIT = 15
EVERYONE = "User:*"

# Names of topics, of groups and of transactional ids. Each kind has all of them, so that a mix-up of kinds shows.
NAMES = ["a", "ab", "b"]
# Names for resources that requests create, join or delete.
SCRATCH, LIVE = "abc", "ba"
PREFIXES = ["a", "ab", "abc", "b"]
USUAL_OPERATIONS = {
    TOPIC: [ALL, READ, READ, WRITE, WRITE, CREATE, DELETE, ALTER, DESCRIBE, DESCRIBE_CONFIGS, ALTER_CONFIGS],
    GROUP: [ALL, READ, READ, DELETE, DESCRIBE],
    TRANSACTIONAL_ID: [ALL, WRITE, WRITE, DESCRIBE],
    CLUSTER: [ALL, CREATE, ALTER, DESCRIBE, CLUSTER_ACTION, DESCRIBE_CONFIGS, ALTER_CONFIGS, IDEMPOTENT_WRITE],
}


class Acl(NamedTuple):
    """Its fields have the names of CreateAcls."""

    ResourceType: int
    ResourceName: str
    ResourcePatternType: int
    Principal: str
    Host: str
    Operation: int
    PermissionType: int


def victim_of(user):
    """The topic that this user tries to delete."""
    return f"{SCRATCH}-{user}"


def ordinary_acl(random, principal, own_topic):
    resource_type = random.choices([TOPIC, GROUP, TRANSACTIONAL_ID, CLUSTER], [9, 5, 3, 3])[0]
    form = random.random()
    if resource_type == CLUSTER:
        name, pattern_type = "kafka-cluster", LITERAL
    elif form < 0.25:
        name, pattern_type = "*", LITERAL
    elif form < 0.6:
        name, pattern_type = random.choice(PREFIXES), PREFIXED
    else:
        name, pattern_type = random.choice([*NAMES, *NAMES, SCRATCH, LIVE, own_topic]), LITERAL
    # Kafka accepts every operation on every resource, and Write on a group implies Describe there too.
    operations = USUAL_OPERATIONS[resource_type] if random.random() < 0.9 else range(ALL, IDEMPOTENT_WRITE + 1)
    permission_type = DENY if random.random() < 0.25 else ALLOW
    return Acl(resource_type, name, pattern_type, principal, "*", random.choice(operations), permission_type)


def odd_acl(random, principal, own_topic):
    """An ACL that Kafka accepts, and that Quipu may refuse."""
    acl = ordinary_acl(random, principal, own_topic)
    return random.choice([
        acl._replace(Host="127.0.0.1"),
        acl._replace(Host="10.1.2.3"),
        acl._replace(Principal=principal.replace("User:", "Group:")),
        acl._replace(ResourceType=GROUP, ResourceName="a*", ResourcePatternType=LITERAL),
        acl._replace(ResourceType=TRANSACTIONAL_ID, ResourceName="a", Operation=TWO_PHASE_COMMIT),
        acl._replace(ResourceType=DELEGATION_TOKEN, ResourceName="a"),
    ])  # fmt: skip


def random_filter(random, principals):
    return {
        "ResourceTypeFilter": random.choice([ANY, ANY, TOPIC, GROUP, CLUSTER, TRANSACTIONAL_ID]),
        "ResourceNameFilter": random.choice([None, None, "*", "kafka-cluster", *NAMES, SCRATCH]),
        "PatternTypeFilter": random.choice([ANY, MATCH, MATCH, LITERAL, PREFIXED]),
        "PrincipalFilter": random.choice(principals),
        "HostFilter": random.choice([None, None, None, "*", "127.0.0.1"]),
        "Operation": random.choice([ANY, ANY, ANY, ALL, READ, DESCRIBE]),
        "PermissionType": random.choice([ANY, ANY, ALLOW, DENY]),
    }
