"""A request for each API of Kafka's protocol, which has an effect if it is allowed."""

from typing import Any, NamedTuple

from aiokafka.record.default_records import DefaultRecordBatchBuilder

from tests.access.world import World

NO_ID = bytes(16)
MS = {"timeout_ms": 30_000}
ANY_ACL = {
    "resource_type_filter": 1,
    "resource_name_filter": None,
    "pattern_type_filter": 1,
    "principal_filter": None,
    "host_filter": None,
    "operation": 1,
    "permission_type": 1,
}


class KafkaRequest(NamedTuple):
    version: int
    fields: dict[str, Any]


def batch() -> bytes:
    """One record."""
    builder = DefaultRecordBatchBuilder(2, 0, 0, -1, -1, -1, 1000)
    builder.append(0, 1_700_000_000_000, b"key", b"value", [])
    return bytes(builder.build())


def requests(world: World) -> dict[str, KafkaRequest]:
    """By the API's name."""
    topic, group, transactional_id = world.topic, world.group, world.transactional_id
    place = [(0, -1, 0)]
    offset = [(0, 0, -1, "")]
    config = ("retention.bytes", "1000000")

    def asked(version: int, **fields: Any) -> KafkaRequest:
        return KafkaRequest(version, fields)

    return {
        "Produce": asked(12, acks=-1, topic_data=[(topic, NO_ID, [(0, [batch()])])], **MS),
        "Fetch": asked(12, max_wait_ms=0, topics=[(topic, NO_ID, [(0, -1, 0, -1, -1, 100, NO_ID, 0)])]),
        "ListOffsets": asked(7, topics=[(topic, place)]),
        "Metadata": asked(9, topics=None),
        "OffsetCommit": asked(9, group_id=group, topics=[(topic, NO_ID, offset)]),
        "OffsetFetch": asked(9, groups=[(group, None, -1, [(topic, NO_ID, [0])])]),
        "FindCoordinator": asked(4, coordinator_keys=[group]),
        "JoinGroup": asked(
            9, group_id=group, session_timeout_ms=9000, protocol_type="consumer", protocols=[("a", b"")]
        ),
        "Heartbeat": asked(4, group_id=group),
        "LeaveGroup": asked(5, group_id=group, members=[("a", None, None)]),
        "SyncGroup": asked(5, group_id=group, generation_id=5),
        "DescribeGroups": asked(6, groups=[group]),
        "ListGroups": asked(4),
        "SaslHandshake": asked(1, mechanism="PLAIN"),
        "ApiVersions": asked(0),
        "CreateTopics": asked(7, topics=[(world.new_topic, 1, 1, [], [])], **MS),
        "DeleteTopics": asked(5, topic_names=[topic], **MS),
        "DeleteTopics by id": asked(6, topics=[(None, world.topic_id)], **MS),
        "DeleteRecords": asked(2, topics=[(topic, [(0, 1)])], **MS),
        "InitProducerId": asked(4, transactional_id=transactional_id, transaction_timeout_ms=9000),
        "InitProducerId without an id": asked(4, transactional_id=None),
        "OffsetForLeaderEpoch": asked(4, topics=[(topic, place)]),
        "AddPartitionsToTxn": asked(
            3, v3_and_below_transactional_id=transactional_id, v3_and_below_topics=[(topic, [0])]
        ),
        "AddOffsetsToTxn": asked(4, transactional_id=transactional_id, group_id=group),
        "EndTxn": asked(4, transactional_id=transactional_id),
        "TxnOffsetCommit": asked(4, transactional_id=transactional_id, group_id=group, topics=[(topic, NO_ID, offset)]),
        "DescribeAcls": asked(3, **ANY_ACL),
        "CreateAcls": asked(3, creations=[(2, topic, 3, "User:x", "*", 3, 3)]),
        "DeleteAcls": asked(3, filters=[(2, topic, 3, f"User:{world.user}", None, 1, 1)]),
        "DescribeConfigs": asked(4, resources=[(2, topic, None)]),
        "AlterConfigs": asked(2, resources=[(2, topic, [config])]),
        "DescribeLogDirs": asked(4, topics=None),
        "SaslAuthenticate": asked(2, auth_bytes=b""),
        "CreatePartitions": asked(3, topics=[(topic, 2, None)], **MS),
        "DeleteGroups": asked(2, groups_names=[group]),
        "IncrementalAlterConfigs": asked(1, resources=[(2, topic, [(config[0], 0, config[1])])]),
        "ElectLeaders": asked(2, topic_partitions=[(topic, [0])], **MS),
        "AlterPartitionReassignments": asked(0, topics=[(topic, [(0, None)])], **MS),
        "ListPartitionReassignments": asked(0, topics=None, **MS),
        "OffsetDelete": asked(0, group_id=group, topics=[(topic, [(0,)])]),
        "DescribeClientQuotas": asked(1),
        "AlterClientQuotas": asked(1, entries=[([("user", world.user)], [("producer_byte_rate", 1e9, False)])]),
        "DescribeUserScramCredentials": asked(0),
        "AlterUserScramCredentials": asked(0, upsertions=[(world.user, 1, 4096, b"salt", bytes(32))]),
        "DescribeCluster": asked(1, endpoint_type=1),
        "DescribeProducers": asked(0, topics=[(topic, [0])]),
        "DescribeTransactions": asked(0, transactional_ids=[transactional_id]),
        "ListTransactions": asked(1),
        "ConsumerGroupHeartbeat": asked(
            0,
            group_id=group,
            member_id=world.mark,
            subscribed_topic_names=[topic],
            topic_partitions=[],
            rebalance_timeout_ms=9000,
        ),
        "ConsumerGroupDescribe": asked(0, group_ids=[group]),
        "ShareGroupHeartbeat": asked(1, group_id=group, member_id="m", subscribed_topic_names=[topic]),
        "ShareGroupDescribe": asked(1, group_ids=[group]),
        "ShareFetch": asked(
            2, group_id=group, member_id="m", topics=[(world.topic_id, [(0, 0, ())])], max_records=1, max_wait_ms=9000
        ),
        "ShareAcknowledge": asked(2, group_id=group, member_id="m", share_session_epoch=1),
        "DescribeShareGroupOffsets": asked(1, groups=[(group, [(topic, [0])])]),
        "AlterShareGroupOffsets": asked(0, group_id=group, topics=[(topic, [(0, 1)])]),
        "DeleteShareGroupOffsets": asked(0, group_id=group, topics=[(topic,)]),
        "DescribeTopicPartitions": asked(0, topics=[(topic,)]),
    }
