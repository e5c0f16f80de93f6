"""The requests of share groups one by one, at three nodes."""

import asyncio
import contextlib
import signal
import time

import pytest

from penstock.client import Admin
from penstock.node.kafka.errors import ErrorCode
from tests.cluster.queues.queueing import PATIENCE_S, raw_queue, seconds
from tests.kafka.access.raw_client import RawClient
from tests.kafka.shares.members import (
    ACCEPT,
    GAP,
    PASSING,
    REJECT,
    RELEASE,
    RENEW,
    Member,
    acquired,
    at_coordinator,
    only,
)
from tests.waiting import wait_until

pytestmark = pytest.mark.long

GROUP_SETTINGS = 32
LONG = seconds(600)


class Share:
    """A queue with one partition, and connections that are closed at the end."""

    def __init__(self, queue, stack):
        self.queue, self._stack = queue, stack
        self.ports = {node.node_id: node.kafka_port for node in queue.cluster.plan.nodes}
        self.client = self.connect(1)
        (topic,) = self.client.call("Metadata", topics=[(bytes(16), queue.topic)]).topics
        self.topic_id, self.leader = topic.topic_id, topic.partitions[0].leader_id

    def connect(self, node_id=None):
        return self._stack.enter_context(RawClient(self.ports[node_id or self.leader]))

    def coordinator(self, group=None):
        return self._stack.enter_context(at_coordinator(self.client, group or self.queue.name))

    def member(self, member_id="m", node_id=None, **who):
        return Member(self.connect(node_id), self.queue.name, self.topic_id, member_id, **who)

    def beat(self, client, epoch=0, **fields):
        topics = [self.queue.topic] if epoch == 0 else None
        asked = {"group_id": self.queue.name, "member_id": "m", "subscribed_topic_names": topics} | fields
        return wait_until(
            lambda: client.call("ShareGroupHeartbeat", member_epoch=epoch, **asked),
            lambda answer: answer.error_code not in PASSING,
        )

    def alter(self, settings, **fields):
        steps = [(name, int(value is None), value) for name, value in settings.items()]
        asked = [(GROUP_SETTINGS, self.queue.name, steps)]
        return self.client.call("IncrementalAlterConfigs", resources=asked, **fields).responses[0].error_code

    def settings(self):
        """Return those that are not the defaults."""
        (found,) = self.client.call("DescribeConfigs", resources=[(GROUP_SETTINGS, self.queue.name, None)]).results
        return {one.name: one.value for one in found.configs if one.config_source == 8}

    def offsets(self):
        (group,) = self.client.call("DescribeShareGroupOffsets", groups=[(self.queue.name, None)]).groups
        return [(one.start_offset, one.lag) for topic in group.topics for one in topic.partitions]

    def listed(self, **filters):
        found = [self.connect(node_id).call("ListGroups", **filters).groups for node_id in self.ports]
        return [tuple(one[1:]) for groups in found for one in groups if one.group_id == self.queue.name]


@contextlib.asynccontextmanager
async def share_of(kafka, jobs=0, **settings):
    async with raw_queue(kafka, **{"lease": LONG} | settings) as queue:
        await queue.send(*(b"%d" % number for number in range(jobs)))
        with contextlib.ExitStack() as stack:
            yield Share(queue, stack)


# ---- rule 56


async def test_a_release_after_an_expiry_does_not_end_the_next_lease(kafka):
    async with share_of(kafka, 1, lease=seconds(1)) as share:
        member = share.member()
        assert member.take(1) == {0: 1}
        await share.queue.until(expired=1)
        await share.queue.call("AlterQueue", settings={"lease": LONG})
        assert member.take(1) == {0: 2}
        assert member.acknowledge((0, 0, [RELEASE])) == 0  # it may mean the first delivery
        assert acquired(share.member("other").fetch()) == {}
        assert member.acknowledge((0, 0, [ACCEPT])) == 0
        await share.queue.until(done=1, open=0)


async def test_a_late_accept_counts_only_for_a_member_that_has_had_the_job(kafka):
    async with share_of(kafka, 1, lease=seconds(1)) as share:
        member, other = share.member(), share.member("other")
        assert acquired(other.fetch(most=0)) == {}
        assert member.take(1) == {0: 1}
        await share.queue.until(expired=1)
        assert other.acknowledge((0, 0, [ACCEPT])) == ErrorCode.INVALID_RECORD_STATE
        assert member.acknowledge((0, 0, [ACCEPT])) == 0
        await share.queue.until(done=1, open=0)


async def test_a_release_needs_the_session_that_has_sent_the_job_and_an_accept_does_not(kafka):
    async with share_of(kafka, 2) as share:
        assert share.member().take(2) == {0: 1, 1: 1}
        elsewhere = share.member(node_id=share.leader % 3 + 1)
        refused = only(response := elsewhere.fetch())
        assert (refused.error_code, refused.current_leader.leader_id) == (6, share.leader)
        assert [node.port for node in response.node_endpoints] == [share.ports[share.leader]]
        assert elsewhere.acknowledge((0, 1, [RELEASE, ACCEPT])) == 0
        await share.queue.until(done=1, leased=1, put_back=0)


async def test_a_broken_connection_releases_nothing_and_a_close_the_rest(kafka):
    async with share_of(kafka, 3) as share:
        member, other = share.member(), share.member("other")
        assert member.take(3) == {0: 1, 1: 1, 2: 1}
        member.client.__exit__()
        member = share.member()
        assert acquired(member.fetch()) == acquired(other.fetch()) == {}
        assert member.close((1, 1, [ACCEPT])) == 0
        assert other.take(2) == {0: 2, 2: 2}
        assert member.acknowledge((0, 0, [ACCEPT])) == ErrorCode.SHARE_SESSION_NOT_FOUND


# ---- fetches and acknowledgements


async def test_each_type_of_acknowledgement(kafka):
    async with share_of(kafka, 5) as share:
        member, other = share.member(), share.member("other")
        assert acquired(member.fetch(most=0, max_wait_ms=1000 * PATIENCE_S)) == {}
        assert list(member.take(5)) == [0, 1, 2, 3, 4]
        assert acquired(other.fetch()) == {}
        assert other.acknowledge((0, 0, [ACCEPT])) == ErrorCode.INVALID_RECORD_STATE
        assert member.take(2, (0, 4, [GAP, ACCEPT, RELEASE, REJECT, RENEW])) == {0: 1, 2: 2}
        assert member.acknowledge((1, 1, [ACCEPT])) == ErrorCode.INVALID_RECORD_STATE
        await share.queue.until(done=1, given_up=1, leased=3)
        leases = (await share.queue.call("ListLeases")).leases
        assert {lease.worker for lease in leases} == {"app-m"}


async def test_a_fetch_whose_client_has_gone_on_takes_nothing(kafka):
    async with share_of(kafka) as share:
        former = share.member()
        waiting = asyncio.create_task(asyncio.to_thread(former.fetch, max_wait_ms=50_000))
        member, is_open = share.member(), ErrorCode.INVALID_SHARE_SESSION_EPOCH
        await asyncio.to_thread(wait_until, lambda: member.acknowledge(share_session_epoch=9) == is_open)
        member.epoch = 0
        assert acquired(member.fetch()) == {}
        await share.queue.send(b"job")
        assert member.take(1) == {0: 1}
        assert acquired(await waiting) == {}


@pytest.mark.own_cluster
async def test_a_client_that_leaves_during_a_fetch_has_acknowledged_and_uses_up_no_delivery(kafka):
    for _ in range(50):
        async with share_of(kafka, 2) as share:
            coordinator = await share.queue.coordinator()
            if coordinator == share.leader:
                continue
            member = share.member()
            assert member.take(1) == {0: 1}
            kafka.signal(coordinator, signal.SIGSTOP)
            try:
                member.client._socket.settimeout(0.2)
                with pytest.raises(TimeoutError), member.client:
                    member.fetch((0, 0, [ACCEPT]))
                share.connect().call("ApiVersions")  # by its answer, the node has seen the other connection end
            finally:
                kafka.signal(coordinator, signal.SIGCONT)
            await share.queue.until(done=1)
            assert share.member("other").take(1) == {1: 1}
            return
    pytest.fail("each queue was coordinated by the leader of its partition")


async def test_bad_requests_are_refused_and_the_session_goes_on(kafka):
    async with share_of(kafka, 1) as share:
        member = share.member()
        assert share.member("other").fetch((0, 0, [ACCEPT])).error_code == ErrorCode.INVALID_REQUEST
        assert share.member("").fetch().error_code == ErrorCode.INVALID_REQUEST
        member.take(1)
        assert only(member.fetch((0, 2**62, [ACCEPT]))).acknowledge_error_code == ErrorCode.INVALID_REQUEST
        crowd = [(share.topic_id, [(index, []) for index in range(10_001)])]
        assert member.acknowledge(topics=crowd) == ErrorCode.INVALID_REQUEST
        strange = [(share.topic_id, [(-1, 0, [(0, 0, [ACCEPT])])]), (bytes(16), [(0, 0, [(0, 0, [ACCEPT])])])]
        found = [topic.partitions[0] for topic in member.fetch(topics=strange).responses]
        assert [(one.error_code, one.acknowledge_error_code) for one in found] == [(3, 3), (100, 100)]
        assert member.acknowledge((0, 0, [ACCEPT])) == 0


async def test_a_client_that_asks_in_turn_does_not_wait_while_another_node_has_jobs(kafka):
    async with share_of(kafka, partitions=2) as share:
        await share.queue.send(b"a", b"b", partition=1)
        await share.queue.take_exactly(1)
        began_s = time.monotonic()
        assert acquired(share.member().fetch(share_acquire_mode=1, max_wait_ms=50_000)) == {}
        assert time.monotonic() - began_s < 40


async def test_a_quota_holds_back_jobs_and_no_acknowledgements(kafka):
    async with share_of(kafka) as share, Admin(kafka.bootstrap) as admin:
        await share.queue.send(bytes(100_000), bytes(100_000))
        await admin.set_quota({"consumer_byte_rate": 10}, client_id="slow")
        wait_until(lambda: share.connect().call("DescribeClientQuotas").entries)
        member = share.member(client_id="slow")
        assert member.take(1) == {0: 1}
        response = member.fetch((0, 0, [ACCEPT]), max_wait_ms=200)
        assert (acquired(response), response.throttle_time_ms) == ({}, 0)
        await share.queue.until(done=1, leased=0)
        await admin.remove_quota(client_id="slow")
        assert member.take(1) == {1: 1}


# ---- members and administration


async def test_the_first_heartbeat_creates_the_queue_which_begins_at_the_end(kafka):
    async with share_of(kafka, 2, create=False) as share, Admin(kafka.bootstrap) as admin:
        coordinator = share.coordinator()
        joined = share.beat(coordinator)
        assert joined.assignment.topic_partitions == [(share.topic_id, [0])]
        await share.queue.send(b"new")
        assert share.member().take(1) == {2: 1}
        assert share.beat(coordinator, joined.member_epoch).assignment is None
        await admin.add_partitions(share.queue.topic, 2)
        grown = wait_until(lambda: share.beat(coordinator, joined.member_epoch), lambda answer: answer.assignment)
        assert grown.assignment.topic_partitions == [(share.topic_id, [0, 1])]
        (group,) = coordinator.call("ShareGroupDescribe", group_ids=[share.queue.name] * 2).groups
        assert [(one.member_id, one.member_epoch) for one in group.members] == [("m", grown.member_epoch)]
        assert share.listed() == share.listed(types_filter=["Share"]) == [("share", "Stable", "share")]
        assert share.listed(types_filter=["consumer"]) == share.listed(states_filter=["Empty"]) == []
        deleted = coordinator.call("DeleteGroups", groups_names=[share.queue.name])
        assert deleted.results[0].error_code == ErrorCode.NON_EMPTY_GROUP
        assert share.beat(coordinator, -1).member_epoch == -1
        assert share.listed() == [("share", "Empty", "share")]


async def test_heartbeats_that_are_refused(kafka):
    async with share_of(kafka) as share:
        coordinator, readers = share.coordinator(), share.coordinator("readers")
        for fields, text in [
            ({"member_id": ""}, "member id"),
            ({"subscribed_topic_names": None}, "must name its topics"),
            ({"subscribed_topic_names": ["t"] * 1001}, "the limit is 1000"),
            ({"subscribed_topic_names": [share.queue.dead]}, "its own dead-letter topic"),
        ]:
            answer = share.beat(coordinator, **fields)
            assert (answer.error_code, text in answer.error_message) == (ErrorCode.INVALID_REQUEST, True), answer
        assert share.listed() == [("share", "Empty", "share")]
        assert share.beat(coordinator, 5, member_id="stranger").error_code == ErrorCode.UNKNOWN_MEMBER_ID
        readers.call("OffsetCommit", 9, group_id="readers", topics=[(share.queue.topic, bytes(16), [(0, 0, -1, "")])])
        answer = share.beat(readers, group_id="readers")
        assert (answer.error_code, "is a consumer group" in answer.error_message) == (69, True)


async def test_a_consumer_cannot_join_a_queue(kafka):
    async with share_of(kafka) as share:
        asked = {"group_id": share.queue.name, "member_id": "m", "subscribed_topic_names": [share.queue.topic]}
        answer = share.coordinator().call("ConsumerGroupHeartbeat", topic_partitions=[], **asked)
        assert (answer.error_code, "is a queue" in answer.error_message) == (ErrorCode.INVALID_REQUEST, True), answer


async def test_settings_create_and_change_the_queue(kafka):
    async with share_of(kafka, create=False) as share:
        wanted = {"share.delivery.count.limit": "2", "errors.deadletterqueue.topic.name": share.queue.dead}
        assert share.alter(wanted, validate_only=True) == 0
        assert share.alter({"share.isolation.level": "read_uncommitted"}) == ErrorCode.INVALID_CONFIG
        assert (share.settings(), share.listed()) == ({}, [])
        assert share.alter(wanted) == 0
        assert share.settings() == wanted
        assert share.alter({"share.delivery.count.limit": None, "share.record.lock.duration.ms": "9000"}) == 0
        settings = (await share.queue.call("DescribeQueue")).summary.settings
        assert (settings.max_deliveries, settings.lease, settings.dead_letter_topic) == (
            5,
            seconds(9),
            share.queue.dead,
        )
        assert share.member().fetch().acquisition_lock_timeout_ms == 9000
        replaced = [(GROUP_SETTINGS, share.queue.name, [("share.auto.offset.reset", "earliest")])]
        assert share.client.call("AlterConfigs", resources=replaced).responses[0].error_code == 0
        assert share.settings() == {"share.auto.offset.reset": "earliest"}


async def test_offsets_are_set_shown_and_deleted(kafka):
    async with share_of(kafka, 10, create=False) as share:
        coordinator, name, topic = share.coordinator(), share.queue.name, share.queue.topic
        asked = [(topic, [(0, 4), (1, 0)]), ("missing", [(0, 0)])]
        altered = coordinator.call("AlterShareGroupOffsets", group_id=name, topics=asked)
        assert [one.error_code for answer in altered.responses for one in answer.partitions] == [0, 3, 3]
        assert wait_until(share.offsets, lambda found: found[0][1] >= 0) == [(4, 6)]
        beyond = coordinator.call("AlterShareGroupOffsets", group_id=name, topics=[(topic, [(0, 11)])])
        assert (beyond.error_code, "above the end 10" in beyond.error_message) == (ErrorCode.INVALID_REQUEST, True)
        for code, left in ((3, 1), (0, 0)):
            asked = [(share.queue.dead if code else topic,)]
            deleted = coordinator.call("DeleteShareGroupOffsets", group_id=name, topics=asked)
            assert (deleted.responses[0].error_code, len(share.offsets())) == (code, left)
        assert coordinator.call("DeleteGroups", groups_names=[name]).results[0].error_code == 0
        assert coordinator.call("ShareGroupDescribe", group_ids=[name]).groups[0].error_code == 69


async def test_a_worker_by_grpc_keeps_the_offsets_from_being_changed(kafka):
    async with share_of(kafka, 3) as share:
        jobs = await share.queue.take_exactly(2)
        await share.queue.settle(jobs[1:])
        assert share.offsets() == [(0, 2)]
        asked = {"group_id": share.queue.name, "topics": [(share.queue.topic, [(0, 0)])]}
        assert share.coordinator().call("AlterShareGroupOffsets", **asked).error_code == ErrorCode.NON_EMPTY_GROUP


async def test_a_group_can_be_deleted_right_after_its_last_member_has_closed(kafka):
    async with share_of(kafka, 1) as share:
        member, coordinator = share.member(), share.coordinator()
        member.take(1)
        assert member.close((0, 0, [ACCEPT])) == 0
        assert coordinator.call("DeleteGroups", groups_names=[share.queue.name]).results[0].error_code == 0


async def test_only_a_member_that_joins_creates_the_queue(kafka):
    async with share_of(kafka, 1) as share:
        coordinator, name = share.coordinator(), share.queue.name
        epoch = share.beat(coordinator).member_epoch
        async with Admin(share.queue.cluster.bootstrap) as admin:
            await admin.delete_queue(name, force=True)
            wait_until(lambda: share.beat(coordinator, epoch).error_code == ErrorCode.GROUP_ID_NOT_FOUND)
            assert name not in [one.name for one in await admin.list_queues()]
