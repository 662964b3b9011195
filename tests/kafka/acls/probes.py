"""One request of each kind that ACLs govern. None changes anything that the decision about another one depends on.

A probe returns its answer, and may add the parts of it that depend on ACLs, such as the names in a listing.
"""

import hashlib
import time
from dataclasses import dataclass

import batches
from client import GROUP, PARTITION, TRANSACTION, errors_in
from cluster import ANYWHERE, EVERY_ACL
from generation import ALLOW, LITERAL, LIVE, NAMES, READ, SCRATCH, TOPIC, Acl, victim_of

# The principal of the ACL, the quota and the password that users try to set.
BYSTANDER = "bystander"
BYSTANDERS_ACL = Acl(TOPIC, "z", LITERAL, f"User:{BYSTANDER}", "*", READ, ALLOW)
# A producer that no transactional id has.
STRANGER = {"ProducerId": 987_654_321, "ProducerEpoch": 0}
TOPIC_RESOURCE, BROKER_RESOURCE, GROUP_RESOURCE = 2, 4, 32
PROBES = []


@dataclass(frozen=True)
class Choice:
    """The resources that one probe names."""

    seed: int
    topic: str
    group: str
    transactional_id: str


def probe(function):
    PROBES.append(function)
    return function


def names_in(entries, field, among=NAMES):
    return sorted(entry[field] for entry in entries if entry[field] in among)


def batch(**options):
    return batches.build([int(time.time() * 1000)], **options)


# Records


def send(login, choice, version, topic, records, transactional_id=None):
    data = [{**topic, "PartitionData": [{"Index": 0, "Records": records}]}]
    place = (PARTITION, choice.topic)
    return login.call_quietly(place, "Produce", version, TransactionalId=transactional_id, Acks=-1, TimeoutMs=30_000, TopicData=data)


@probe
def produce(login, choice):
    return send(login, choice, 12, {"Name": choice.topic}, batch())


@probe
def produce_by_id(login, choice):
    return send(login, choice, 13, {"TopicId": login.cluster.topic_ids[choice.topic]}, batch())


@probe
def produce_in_a_transaction(login, choice):
    records = batch(producer=(STRANGER["ProducerId"], 0, 0), is_transactional=True)
    return send(login, choice, 11, {"Name": choice.topic}, records, choice.transactional_id)


def receive(login, choice, version, topic):
    topics = [{**topic, "Partitions": [{"Partition": 0, "PartitionMaxBytes": 100}]}]
    return login.call_quietly((PARTITION, choice.topic), "Fetch", version, Topics=topics, MaxWaitMs=0)


@probe
def fetch(login, choice):
    return receive(login, choice, 12, {"Topic": choice.topic})


@probe
def fetch_by_id(login, choice):
    return receive(login, choice, 16, {"TopicId": login.cluster.topic_ids[choice.topic]})


@probe
def fetch_of_a_missing_topic(login, choice):
    return receive(login, choice, 12, {"Topic": SCRATCH})


@probe
def list_offsets(login, choice):
    topics = [{"Name": choice.topic, "Partitions": [{"PartitionIndex": 0, "Timestamp": -1}]}]
    return login.call_quietly((PARTITION, choice.topic), "ListOffsets", 7, ReplicaId=-1, Topics=topics)


@probe
def offset_for_leader_epoch(login, choice):
    topics = [{"Topic": choice.topic, "Partitions": [{"Partition": 0}]}]
    return login.call_quietly((PARTITION, choice.topic), "OffsetForLeaderEpoch", 4, ReplicaId=-1, Topics=topics)


@probe
def delete_records(login, choice):
    topics = [{"Name": choice.topic, "Partitions": [{"PartitionIndex": 0, "Offset": 0}]}]
    return login.call_quietly((PARTITION, choice.topic), "DeleteRecords", 2, Topics=topics, TimeoutMs=30_000)


@probe
def describe_producers(login, choice):
    return login.call_quietly((PARTITION, choice.topic), "DescribeProducers", 0, Topics=[{"Name": choice.topic, "PartitionIndexes": [0]}])


# Topics


def describe(login, topics, may_create=False):
    return login.call_quietly(ANYWHERE, "Metadata", 12, Topics=topics, AllowAutoTopicCreation=may_create, IncludeTopicAuthorizedOperations=True)


def operations_on(topics):
    return sorted((topic["Name"], topic["TopicAuthorizedOperations"]) for topic in topics if topic["Name"] in NAMES and not errors_in(topic))


@probe
def metadata(login, choice):
    return describe(login, [{"Name": choice.topic}])


@probe
def metadata_by_id(login, choice):
    return describe(login, [{"Name": None, "TopicId": login.cluster.topic_ids[choice.topic]}])


@probe
def metadata_of_all_topics(login, _):
    return {}, operations_on(describe(login, None)["Topics"])


@probe
def metadata_that_creates_a_topic(login, choice):
    # A topic is expensive, so most users ask for one that exists.
    return describe(login, [{"Name": f"{SCRATCH}-{choice.seed}" if choice.seed % 10 == 0 else choice.topic}], may_create=True)


@probe
def describe_topic_partitions(login, choice):
    answer = login.call_quietly(ANYWHERE, "DescribeTopicPartitions", 0, Topics=[{"Name": choice.topic}])
    return answer, operations_on(answer["Topics"])


@probe
def create_topics(login, _):
    topics = [{"Name": SCRATCH, "NumPartitions": 1, "ReplicationFactor": 1}]
    answer = login.call_quietly(ANYWHERE, "CreateTopics", 7, Topics=topics, validateOnly=True, timeoutMs=30_000)
    return answer, "with settings" if answer["Topics"][0]["Configs"] else "without settings"


@probe
def create_partitions(login, choice):
    topics = [{"Name": choice.topic, "Count": 3, "Assignments": None}]
    return login.call_quietly(ANYWHERE, "CreatePartitions", 3, Topics=topics, ValidateOnly=True, TimeoutMs=30_000)


@probe
def delete_topics(login, choice):
    name = victim_of(login.name)
    topic = {"Name": name} if choice.seed % 2 == 0 else {"Name": None, "TopicId": login.cluster.topic_ids[name]}
    answer = login.call_quietly(ANYWHERE, "DeleteTopics", 6, Topics=[topic], TimeoutMs=30_000)
    if "TOPIC_AUTHORIZATION_FAILED" not in errors_in(answer):
        login.cluster.create_topic(name, 1)
    return answer


@probe
def delete_of_a_missing_topic(login, _):
    return login.call_quietly(ANYWHERE, "DeleteTopics", 6, Topics=[{"Name": SCRATCH}], TimeoutMs=30_000)


def read_settings(login, resource_type, name):
    resources = [{"ResourceType": resource_type, "ResourceName": name, "ConfigurationKeys": ["retention.ms"]}]
    return login.call_quietly(ANYWHERE, "DescribeConfigs", 4, Resources=resources)


def change_setting(login, api, resource_type, name, setting):
    resources = [{"ResourceType": resource_type, "ResourceName": name, "Configs": [{"Name": setting, "Value": "999999999999"}]}]
    return login.call_quietly(ANYWHERE, api, 1, Resources=resources, ValidateOnly=True)


@probe
def describe_configs(login, choice):
    return read_settings(login, TOPIC_RESOURCE, choice.topic)


@probe
def alter_configs(login, choice):
    return change_setting(login, "AlterConfigs", TOPIC_RESOURCE, choice.topic, "retention.ms")


@probe
def incremental_alter_configs(login, choice):
    return change_setting(login, "IncrementalAlterConfigs", TOPIC_RESOURCE, choice.topic, "retention.ms")


# Groups


def in_group(login, group, api, version, **message):
    return login.call_quietly((GROUP, group), api, version, GroupId=group, **message)


@probe
def find_coordinator_of_a_group(login, choice):
    return login.call_quietly(ANYWHERE, "FindCoordinator", 4, KeyType=0, CoordinatorKeys=[choice.group])


@probe
def join_group(login, choice):
    # The session is too short, so that no member remains.
    return in_group(login, choice.group, "JoinGroup", 7, SessionTimeoutMs=1, ProtocolType="consumer", Protocols=[{"Name": "range"}])


@probe
def sync_group(login, choice):
    return in_group(login, choice.group, "SyncGroup", 4, MemberId="nobody")


@probe
def heartbeat(login, choice):
    return in_group(login, choice.group, "Heartbeat", 4, MemberId="nobody")


@probe
def leave_group(login, choice):
    return in_group(login, choice.group, "LeaveGroup", 4, Members=[{"MemberId": "nobody"}])


@probe
def consumer_group_heartbeat(login, choice):
    joining = {"MemberId": login.name, "RebalanceTimeoutMs": 60_000, "SubscribedTopicNames": [choice.topic], "TopicPartitions": []}
    answer = in_group(login, SCRATCH, "ConsumerGroupHeartbeat", 1, **joining)
    if not errors_in(answer):
        login.cluster.leave_scratch_group(login.name)
    return answer


@probe
def offset_commit(login, choice):
    return in_group(login, choice.group, "OffsetCommit", 8, Topics=[{"Name": choice.topic, "Partitions": [{"PartitionIndex": 0}]}])


def fetch_offsets(login, group, topics):
    return login.call_quietly((GROUP, group), "OffsetFetch", 8, Groups=[{"GroupId": group, "Topics": topics}])


@probe
def offset_fetch(login, choice):
    return fetch_offsets(login, choice.group, [{"Name": choice.topic, "PartitionIndexes": [0]}])


@probe
def offset_fetch_of_all_topics(login, choice):
    answer = fetch_offsets(login, choice.group, None)
    return answer, names_in(answer["Groups"][0]["Topics"], "Name")


@probe
def offset_delete(login, choice):
    return in_group(login, choice.group, "OffsetDelete", 0, Topics=[{"Name": choice.topic, "Partitions": [{"PartitionIndex": 1}]}])


@probe
def describe_groups(login, choice):
    answer = login.call_quietly((GROUP, choice.group), "DescribeGroups", 5, Groups=[choice.group], IncludeAuthorizedOperations=True)
    return answer, answer["Groups"][0]["AuthorizedOperations"]


@probe
def consumer_group_describe(login, _):
    answer = login.call_quietly((GROUP, LIVE), "ConsumerGroupDescribe", 1, GroupIds=[LIVE], IncludeAuthorizedOperations=True)
    return answer, answer["Groups"][0]["AuthorizedOperations"]


@probe
def describe_configs_of_a_group(login, choice):
    return read_settings(login, GROUP_RESOURCE, choice.group)


@probe
def list_groups(login, _):
    return {}, names_in([group for answer in login.at_each_broker("ListGroups", 4) for group in answer["Groups"]], "GroupId")


@probe
def delete_groups(login, _):
    # The group has a member, and so remains.
    return login.call_quietly((GROUP, LIVE), "DeleteGroups", 2, GroupsNames=[LIVE])


# Transactions


def at_coordinator(login, choice, api, version, **message):
    return login.call_quietly((TRANSACTION, choice.transactional_id), api, version, **message)


@probe
def find_coordinator_of_a_transaction(login, choice):
    return login.call_quietly(ANYWHERE, "FindCoordinator", 4, KeyType=1, CoordinatorKeys=[choice.transactional_id])


@probe
def init_producer_id(login, _):
    return login.call_quietly(ANYWHERE, "InitProducerId", 4, TransactionalId=None)


@probe
def init_producer_id_of_a_transaction(login, choice):
    return at_coordinator(login, choice, "InitProducerId", 4, TransactionalId=choice.transactional_id, TransactionTimeoutMs=60_000)


@probe
def add_partitions_to_txn(login, choice):
    fields = {"TransactionalId": choice.transactional_id, "Topics": [{"Name": choice.topic, "Partitions": [0]}], **STRANGER}
    return at_coordinator(login, choice, "AddPartitionsToTxn", 3, **{f"V3AndBelow{name}": value for name, value in fields.items()})


@probe
def add_offsets_to_txn(login, choice):
    answer = at_coordinator(login, choice, "AddOffsetsToTxn", 3, TransactionalId=choice.transactional_id, GroupId=choice.group, **STRANGER)
    # Quipu closes a connection that is idle for 2 s after this request.
    login.disconnect((TRANSACTION, choice.transactional_id))
    return answer


@probe
def txn_offset_commit(login, choice):
    topics = [{"Name": choice.topic, "Partitions": [{"PartitionIndex": 0}]}]
    return in_group(login, choice.group, "TxnOffsetCommit", 3, TransactionalId=choice.transactional_id, Topics=topics, **STRANGER)


@probe
def end_txn(login, choice):
    return at_coordinator(login, choice, "EndTxn", 3, TransactionalId=choice.transactional_id, **STRANGER)


@probe
def describe_transactions(login, choice):
    return at_coordinator(login, choice, "DescribeTransactions", 0, TransactionalIds=[choice.transactional_id])


@probe
def list_transactions(login, _):
    answers = login.at_each_broker("ListTransactions", 0)
    return {}, names_in([state for answer in answers for state in answer["TransactionStates"]], "TransactionalId")


@probe
def write_txn_markers(login, choice):
    marker = {"TransactionResult": False, "Topics": [{"Name": choice.topic, "PartitionIndexes": [0]}], **STRANGER}
    return login.call_quietly((PARTITION, choice.topic), "WriteTxnMarkers", 1, Markers=[marker])


# The cluster


@probe
def describe_cluster(login, _):
    return {}, login.call_quietly(ANYWHERE, "DescribeCluster", 1, IncludeClusterAuthorizedOperations=True)["ClusterAuthorizedOperations"]


@probe
def describe_configs_of_brokers(login, _):
    return read_settings(login, BROKER_RESOURCE, "")


@probe
def alter_configs_of_brokers(login, _):
    return change_setting(login, "IncrementalAlterConfigs", BROKER_RESOURCE, "", "log.retention.ms")


@probe
def list_config_resources(login, _):
    return login.call_quietly(ANYWHERE, "ListConfigResources", 1, ResourceTypes=[BROKER_RESOURCE])


@probe
def describe_log_dirs(login, _):
    return login.call_quietly(ANYWHERE, "DescribeLogDirs", 4, Topics=[])


@probe
def alter_replica_log_dirs(login, choice):
    directories = [{"Path": "/nowhere", "Topics": [{"Name": choice.topic, "Partitions": [0]}]}]
    return login.call_quietly(ANYWHERE, "AlterReplicaLogDirs", 2, Dirs=directories)


@probe
def elect_leaders(login, choice):
    return login.call_quietly(ANYWHERE, "ElectLeaders", 2, TopicPartitions=[{"Topic": choice.topic, "Partitions": [0]}])


@probe
def alter_partition_reassignments(login, choice):
    # It cancels a reassignment that does not exist.
    topics = [{"Name": choice.topic, "Partitions": [{"PartitionIndex": 0, "Replicas": None}]}]
    return login.call_quietly(ANYWHERE, "AlterPartitionReassignments", 0, Topics=topics)


@probe
def list_partition_reassignments(login, _):
    return login.call_quietly(ANYWHERE, "ListPartitionReassignments", 0)


@probe
def describe_quorum(login, _):
    return login.call_quietly(ANYWHERE, "DescribeQuorum", 1, Topics=[{"TopicName": "__cluster_metadata", "Partitions": [{"PartitionIndex": 0}]}])


@probe
def update_features(login, _):
    return login.call_quietly(ANYWHERE, "UpdateFeatures", 1, FeatureUpdates=[{"Feature": "group.version", "MaxVersionLevel": 1}], ValidateOnly=True)


@probe
def describe_client_quotas(login, _):
    return login.call_quietly(ANYWHERE, "DescribeClientQuotas", 1, Components=[{"EntityType": "user", "MatchType": 0, "Match": login.name}])


@probe
def alter_client_quotas(login, _):
    entry = {"Entity": [{"EntityType": "user", "EntityName": BYSTANDER}], "Ops": []}
    return login.call_quietly(ANYWHERE, "AlterClientQuotas", 1, Entries=[entry], ValidateOnly=True)


@probe
def describe_user_scram_credentials(login, _):
    return login.call_quietly(ANYWHERE, "DescribeUserScramCredentials", 0, Users=[{"Name": login.name}])


@probe
def alter_user_scram_credentials(login, _):
    password = {"Name": BYSTANDER, "Mechanism": 1, "Iterations": 4096, "Salt": bytes(range(16)), "SaltedPassword": hashlib.sha256().digest()}
    return login.call_quietly(ANYWHERE, "AlterUserScramCredentials", 0, Upsertions=[password])


@probe
def describe_acls(login, _):
    return login.call_quietly(ANYWHERE, "DescribeAcls", 3, **EVERY_ACL | {"PrincipalFilter": f"User:{login.name}"})


@probe
def create_acls(login, _):
    return login.call_quietly(ANYWHERE, "CreateAcls", 3, Creations=[BYSTANDERS_ACL._asdict()])


@probe
def delete_acls(login, _):
    return login.call_quietly(ANYWHERE, "DeleteAcls", 3, Filters=[EVERY_ACL | {"PrincipalFilter": "User:nobody"}])
