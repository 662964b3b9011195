"""One cluster, with a client for its administrator and for each user."""

import threading

from client import ANY_NODE, GROUP, PARTITION, PASSING, TRANSACTION, Client, Connection, errors_in
from generation import ANY, LIVE, NAMES, SCRATCH, Acl, victim_of

# A timeout hides the decision, and every request here may be repeated.
PASSING.add("REQUEST_TIMED_OUT")

ANYWHERE = (ANY_NODE,)
ADMINISTRATOR = "tester"
EVERY_ACL = {"ResourceTypeFilter": ANY, "PatternTypeFilter": ANY, "Operation": ANY, "PermissionType": ANY}
EVERY_ACL |= {"ResourceNameFilter": None, "PrincipalFilter": None, "HostFilter": None}


class Login(Client):
    """A client that logs in. The administrator finds its leaders and coordinators, since it may not be allowed to."""

    def __init__(self, cluster, user):
        super().__init__(cluster.codec, cluster.bootstrap, user, 0, 0)
        self.cluster = cluster

    def connection(self, place, purpose=None):
        if place not in self.addresses:
            self.addresses[place] = self.cluster.find(place)
        return self.connection_to(self.addresses[place])

    def connection_to(self, address):
        if address not in self.connections:
            connection = self.connections[address] = Connection(self.codec, address)
            token = f"\0{self.name}\0{self.cluster.secrets[self.name]}".encode()
            for api, message in (("SaslHandshake", {"Mechanism": "PLAIN"}), ("SaslAuthenticate", {"AuthBytes": token})):
                connection.send(api, 1, message)
                succeeded(connection.receive())
        return self.connections[address]

    def disconnect(self, place):
        self.connections.pop(self.addresses[place]).socket.close()

    def at_each_broker(self, api, version, **message):
        answers = []
        for address in self.cluster.brokers.values():
            self.addresses[ANY_NODE, address] = address
            answers.append(self.call_quietly((ANY_NODE, address), api, version, **message))
        return answers


class Cluster:
    def __init__(self, codec, bootstrap, secrets):
        self.codec = codec
        self.bootstrap = bootstrap
        self.secrets = secrets
        self.administrator = Login(self, ADMINISTRATOR)
        # The users run in threads, and share the administrator's connections.
        self.lock = threading.RLock()
        self.users = {user: Login(self, user) for user in secrets if user != ADMINISTRATOR}
        brokers = self.administer(ANYWHERE, "Metadata", 12, Topics=[])["Brokers"]
        self.brokers = {broker["NodeId"]: (broker["Host"], broker["Port"]) for broker in brokers}
        self.topic_ids = {}

    def administer(self, place, api, version, **message):
        with self.lock:
            return self.administrator.call_quietly(place, api, version, **message)

    def find(self, place):
        if place[0] == PARTITION:
            (partition,) = [partition for partition in self.describe(place[1])["Partitions"] if partition["PartitionIndex"] == 0]
            return self.brokers.get(partition["LeaderId"], self.bootstrap)
        found = self.administer(ANYWHERE, "FindCoordinator", 3, Key=place[1], KeyType=int(place[0] == TRANSACTION))
        return (found["Host"], found["Port"])

    def describe(self, topic):
        return self.administer(ANYWHERE, "Metadata", 12, Topics=[{"Name": topic}], AllowAutoTopicCreation=False)["Topics"][0]

    def create_topic(self, name, partitions):
        topic = {"Name": name, "NumPartitions": partitions, "ReplicationFactor": 1}
        answer = self.administer(ANYWHERE, "CreateTopics", 7, Topics=[topic], timeoutMs=30_000)
        assert set(errors_in(answer)) <= {"TOPIC_ALREADY_EXISTS"}, answer
        former_ids = (bytes(16), self.topic_ids.get(name))
        self.administrator.await_true(lambda: self.describe(name)["TopicId"] not in former_ids, f"the topic {name}")
        self.topic_ids[name] = self.describe(name)["TopicId"]

    def set_up(self):
        """Creates a topic, a group with offsets and a transactional id of each name, and a member of the group LIVE."""
        for name in NAMES:
            self.create_topic(name, 2)
        for user in self.users:
            self.create_topic(victim_of(user), 1)
        offsets = [{"Name": name, "Partitions": [{"PartitionIndex": 0}]} for name in NAMES]
        for name in NAMES:
            succeeded(self.administer((GROUP, name), "OffsetCommit", 8, GroupId=name, Topics=offsets))
            succeeded(self.administer((TRANSACTION, name), "InitProducerId", 4, TransactionalId=name, TransactionTimeoutMs=60_000))
        joining = {"MemberId": "the-member", "RebalanceTimeoutMs": 60_000, "SubscribedTopicNames": ["a", "b"], "TopicPartitions": []}
        succeeded(self.administer((GROUP, LIVE), "ConsumerGroupHeartbeat", 1, GroupId=LIVE, **joining))

    def leave_scratch_group(self, member):
        self.administer((GROUP, SCRATCH), "ConsumerGroupHeartbeat", 1, GroupId=SCRATCH, MemberId=member, MemberEpoch=-1)

    def create_acls(self, acls):
        """Returns the error of each ACL."""
        answer = self.administer(ANYWHERE, "CreateAcls", 3, Creations=[acl._asdict() for acl in acls])
        return [result["ErrorCode"] for result in answer["Results"]]

    def delete_acls(self, filters):
        """Returns the ACLs that each filter has deleted."""
        results = succeeded(self.administer(ANYWHERE, "DeleteAcls", 3, Filters=filters))["FilterResults"]
        return [sorted(acl_of(matching, matching) for matching in result["MatchingAcls"]) for result in results]

    def list_acls(self, acl_filter):
        """Returns the ACLs that each broker lists, without those of the administrator."""
        listings = []
        for answer in self.administrator.at_each_broker("DescribeAcls", 3, **acl_filter):
            acls = [acl_of(resource, entry) for resource in succeeded(answer)["Resources"] for entry in resource["Acls"]]
            listings.append(sorted(acl for acl in acls if acl.Principal != f"User:{ADMINISTRATOR}"))
        return listings

    def await_acls(self, acls):
        """Waits until each broker lists exactly these ACLs, and so enforces them."""
        expected = [sorted(acls)] * len(self.brokers)
        self.administrator.await_true(lambda: self.list_acls(EVERY_ACL) == expected, "a listing of the ACLs as they were created")


def acl_of(resource, entry):
    of_resource = [resource[field] for field in ("ResourceType", "ResourceName", "PatternType")]
    return Acl(*of_resource, *(entry[field] for field in ("Principal", "Host", "Operation", "PermissionType")))


def succeeded(answer):
    assert not errors_in(answer), answer
    return answer
