"""What nodes measure of a prefix's quota, and what the controller notes of it. The prefix is "t"."""

from types import SimpleNamespace

import pytest

from penstock.internal.v1 import controller_pb2 as controller
from penstock.internal.v1 import metadata_pb2 as pb
from penstock.node.cluster.controller.usage_tally import AGREEMENT_MS, NOTE_INTERVAL_MS, PrefixUsageTally
from penstock.node.partitions.stored_bytes import StoredBytesMeter
from penstock.raft.metadata.command import encode
from penstock.raft.metadata.image import TRANSACTIONS_TOPIC
from penstock.raft.metadata.prefix_usage import limited_prefixes
from tests.raft.metadata.golden import limit_prefix
from tests.raft.metadata.metadata_world import World, id16

HEARTBEAT_MS, MEASURED_MS = 300, 1_200


class Cluster:
    """Four nodes' meters and a controller's tally, in virtual time. The limit is 1,000 bytes."""

    def __init__(self):
        self.world = World.with_nodes(4)
        self.sizes = {}
        """By topic id, and for single replicas by topic id and node."""
        self.views = {}
        """The metadata of nodes that lag."""
        self.ids = {}
        """By partition of __transactions."""
        self.meters = {
            node: StoredBytesMeter(node, lambda key, node=node: self._log(node, key)) for node in range(1, 5)
        }
        self.tally, self.now_ms, self.notes = PrefixUsageTally(), 0, []
        limit_prefix(self.world, "t", stored_bytes=1_000)

    def _log(self, node, key):
        size = self.sizes.get((key.topic_id, node), self.sizes.get(key.topic_id))
        return None if size is None else SimpleNamespace(stored_bytes=size)

    def create(self, name, size, *partitions, **fields):
        assert not self.world.create(name, *partitions, minimum=1, **fields).refusal
        self.resize(name, size)

    def resize(self, name, size, node=None):
        topic_id = id16(f"topic-{name}")
        self.sizes[topic_id if node is None else (topic_id, node)] = size

    def delete(self, name):
        assert not self.world.do(delete_topic=pb.DeleteTopic(topic_id=self.world.topic(name).topic_id)).refusal

    def heartbeat(self, node, wanted=0):
        """Return the grants."""
        view = self.views.get(node, self.world.image)
        stored = self.meters[node].measure(view, limited_prefixes(view, "stored_bytes"), self.now_ms)
        report = controller.UsageReport(metadata_version=view.version, stored_bytes=stored)
        for index, count in self.ids.items():
            if (info := self.world.partition(TRANSACTIONS_TOPIC, index)).leader == node and count is not None:
                report.coordinators.add(partition=index, leader_epoch=info.leader_epoch, ids={"t": count})
        report.wanted_ids.update({"t": wanted} if wanted else {})
        request = controller.HeartbeatRequest(node_id=node, usage=report)
        grants = self.tally.heard(self.world.image, request, self.now_ms)
        for command in self.tally.take_commands(self.world.image):
            self.world.apply(encode(command))
            self.notes += [usage.used for usage in command.note_prefix_usage.usages]
        return [(grant.count, grant.used) for grant in grants]

    def run(self, duration_ms=MEASURED_MS, silent=()):
        """Return what is noted meanwhile."""
        self.notes = []
        for _ in range(duration_ms // HEARTBEAT_MS):
            self.now_ms += HEARTBEAT_MS
            for node, info in self.world.image.nodes.items():
                if not info.fenced and node not in silent:
                    self.heartbeat(node)
        return self.notes


@pytest.fixture
def cluster():
    made = Cluster()
    made.create("t", 100)
    assert made.run(HEARTBEAT_MS) == [300]
    return made


def test_only_the_prefixes_own_topics_count(cluster):
    limit_prefix(cluster.world, "_", stored_bytes=1)
    cluster.create("__offsets", 500, internal=True)
    cluster.create("other", 500)
    cluster.create("t2", 200, (1, 2), (3, 4))
    assert cluster.run()[-2:] == [0, 1_100]


def test_dead_letters_count_for_their_origin_if_their_queue_has_no_quota(cluster):
    cluster.create("q.__dead__.t", 200)
    cluster.create("r.__dead__.q.__dead__.t", 100)
    cluster.create("s.__dead__.other", 500)
    assert cluster.run()[-1:] == [1_200]


def test_a_crossing_is_noted_at_once_another_change_seldom_and_none_never(cluster):
    for size in (900, 1_000, 999, 400):  # near, reached, near, neither
        cluster.resize("t", size - 200, node=1)
        assert cluster.run() == [size]
    cluster.resize("t", 100, node=1)
    cluster.run(2 * NOTE_INTERVAL_MS)
    assert cluster.run(3 * NOTE_INTERVAL_MS) == []
    notes = []
    for size in range(101, 126):  # for 30 s
        cluster.resize("t", size, node=1)
        notes += cluster.run()
    assert len(notes) == 3


def test_usage_that_flaps_at_the_limit_is_noted_at_most_once_for_each_measurement(cluster):
    notes = []
    for turn in range(30):  # for 9 s
        cluster.resize("t", 799 + turn % 2, node=1)
        notes += cluster.run(HEARTBEAT_MS)
    assert notes == [999, 1_000] * 5


def test_crossing_the_hard_limit_is_noted_at_once(cluster):
    for size in (500, 2**29, 500):
        cluster.resize("t", size)
        assert cluster.run()[-1] > 1_000


def test_a_lowered_limit_is_compared_with_the_present_usage(cluster):
    cluster.resize("t", 200)
    assert cluster.run() == []
    limit_prefix(cluster.world, "t", stored_bytes=500)
    assert cluster.run(HEARTBEAT_MS) == [600]


def test_a_deleted_topic_counts_no_more_while_its_logs_are_still_there(cluster):
    cluster.create("t2", 300)
    assert cluster.run() == [1_200]
    cluster.delete("t2")
    assert cluster.run(HEARTBEAT_MS) == [300]


def test_a_new_controller_releases_nobody_before_it_has_heard_all_but_it_stops_one(cluster):
    cluster.resize("t", 500)
    cluster.tally = PrefixUsageTally()
    assert cluster.run(silent=[3]) == [1_000]
    cluster.resize("t", 400)
    assert cluster.run(2 * NOTE_INTERVAL_MS, silent=[3]) == []
    assert cluster.run() == [1_200]


def test_a_replica_that_is_down_or_catches_up_counts_with_the_size_that_it_will_have(cluster):
    cluster.resize("t", 340)
    cluster.run(2 * NOTE_INTERVAL_MS)
    cluster.world.fence(3)
    cluster.tally = PrefixUsageTally()
    assert cluster.run(2 * NOTE_INTERVAL_MS) == []
    cluster.world.register(3, store="a new disk")
    cluster.resize("t", 0, node=3)
    assert cluster.run(2 * NOTE_INTERVAL_MS) == []
    cluster.world.fence(3)
    cluster.resize("t", 100)  # the team makes room while the node is down
    assert cluster.run() == [300]
    cluster.world.register(3, store="a new disk")
    cluster.resize("t", 340, node=3)
    assert cluster.run(2 * NOTE_INTERVAL_MS) == []


@pytest.mark.parametrize("has_new_controller", [False, True])
def test_offline_partitions_keep_their_size_until_they_are_deleted_or_back(cluster, has_new_controller):
    cluster.create("t2", 400, (4,))
    cluster.create("t3", 400, (4,))
    assert cluster.run() == [1_100]
    cluster.world.fence(4)
    if has_new_controller:
        cluster.tally = PrefixUsageTally()
    assert cluster.run(2 * NOTE_INTERVAL_MS) == []
    cluster.resize("t", 0)
    assert cluster.run(2 * NOTE_INTERVAL_MS)[-1] == 800
    cluster.delete("t2")
    assert cluster.run(2 * NOTE_INTERVAL_MS) == [400]
    cluster.world.register(4)
    cluster.resize("t3", 50)
    assert cluster.run(2 * NOTE_INTERVAL_MS) == [50]


def test_a_move_never_counts_an_extra_copy_though_a_node_learns_of_it_late(cluster):
    cluster.resize("t", 280)
    cluster.run(2 * NOTE_INTERVAL_MS)
    steps = [lambda: cluster.world.reassign((1, 2, 4)), lambda: cluster.world.alter_isr((1, 2, 3, 4))]
    for step in (*steps, cluster.world.complete):
        cluster.views[3] = cluster.world.image
        assert not step().refusal
        assert cluster.run(AGREEMENT_MS) == []
        cluster.views.clear()
        assert cluster.run(2 * NOTE_INTERVAL_MS) == []


def test_a_node_whose_metadata_lags_delays_a_crossing_only_briefly(cluster):
    cluster.views[4] = cluster.world.image
    cluster.create("t2", 300)
    assert cluster.run(AGREEMENT_MS + 2 * HEARTBEAT_MS) == [1_200]


def test_a_report_from_before_a_quota_does_not_say_that_nothing_is_used(cluster):
    cluster.create("u", 7, (4,))
    cluster.views[4] = cluster.world.image
    limit_prefix(cluster.world, "u", stored_bytes=1_000)
    assert cluster.run(2 * NOTE_INTERVAL_MS) == []
    cluster.views.clear()
    assert cluster.run(HEARTBEAT_MS) == [7]


@pytest.fixture
def coordinators(cluster):
    """Nodes 1 to 3 coordinate one partition each, and the prefix may have 3 ids."""
    cluster.create(TRANSACTIONS_TOPIC, 0, (1,), (2,), (3,), internal=True)
    cluster.ids = dict.fromkeys(range(3), 0)
    limit_prefix(cluster.world, "t", "stored_bytes", transactional_ids=3)
    assert cluster.run() == [0]
    return cluster


def test_the_grants_of_all_nodes_stay_within_the_limit_and_unused_ones_come_back(coordinators):
    assert coordinators.heartbeat(1, wanted=2) == [(2, 0)]
    assert coordinators.heartbeat(2, wanted=50) == [(1, 0)]
    assert coordinators.heartbeat(3, wanted=50) == [(0, 0)]
    coordinators.ids[0] = 1
    coordinators.heartbeat(1)
    assert coordinators.heartbeat(3, wanted=50) == [(1, 1)]
    coordinators.ids = dict.fromkeys(range(3), 1)
    assert coordinators.run() == [3]
    assert coordinators.heartbeat(1, wanted=1) == [(0, 3)]


def test_nothing_is_granted_while_a_coordinator_loads_but_one_without_a_leader_is_not_awaited(coordinators):
    coordinators.ids[2] = 2
    assert coordinators.run(2 * NOTE_INTERVAL_MS) == [2]
    coordinators.ids[2] = None
    assert coordinators.run(2 * NOTE_INTERVAL_MS) == []
    assert coordinators.heartbeat(1, wanted=5) == []
    coordinators.world.fence(3)
    assert coordinators.run(2 * NOTE_INTERVAL_MS) == []
    assert coordinators.heartbeat(1, wanted=5) == [(1, 2)]
    coordinators.ids[0] = 1
    assert coordinators.run() == [3]
