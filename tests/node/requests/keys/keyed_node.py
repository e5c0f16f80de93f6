"""A node's real parts for keys, around one partition that it leads. The test says when records are committed.

Node 2 has the follower, and answers as a real replica does. Coordinators are on node 1, and their decisions are played.
"""

import asyncio
from dataclasses import replace
from types import SimpleNamespace

from penstock.internal.v1 import keys_pb2
from penstock.node.cluster.forwarding import Effect
from penstock.node.partitions.transaction_ports import TransactionRegistrationStatus
from penstock.node.process.clock import loop_s
from penstock.node.requests.keys import confirmation, decisions, leader_reads
from penstock.node.requests.keys.calls import NodeCaller
from penstock.node.requests.keys.reader import KeyReader
from penstock.node.services.records import key_appends
from penstock.node.services.records.key_repeats import KeyRequestLevel
from penstock.protocol.batch import NewRecord, ProducerStamp, build, header_of, seal
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.errors import SubmitRefused
from penstock.raft.metadata.command import SUPPORTED_LEVEL
from penstock.raft.metadata.image import MetadataImage
from penstock.storage import PartitionKey
from penstock.v1 import key_service_pb2 as pb
from tests.node.cluster.forwarders import forwarder_over
from tests.node.partitions.keys.indexed import EVERYTHING, Indexed, batch_request
from tests.node.partitions.replica import KEY, Replica
from tests.node.requests.locators import lone_locator

TRANSACTIONS = PartitionKey(bytes(15) + b"x", 0)
TIMEOUT_S = 20


class _TransactionsReplica(Replica):
    key = TRANSACTIONS


def following(leader_epoch, kind=Replica):
    """Return a replica that follows in this epoch."""
    replica = kind(leader_epoch=leader_epoch - 1)
    replica.lose()
    replica.flush()
    return replica


class _Caller(NodeCaller):
    def __init__(self, node, handlers):
        super().__init__(1, forwarder_over(lambda _: None), handlers)
        self._node = node

    async def call(self, owner, method, request, deadline_s, effect=Effect.NONE):
        self._node.calls.append(method)
        if owner.node_id == 1:
            return await super().call(owner, method, request, deadline_s, effect)
        if self._node.is_follower_silent:
            await asyncio.sleep(deadline_s - loop_s())
            raise PenstockError(Reason.LEADER_NOT_AVAILABLE, "no answer")
        answer = self._node.answer_as_other(method, request)
        await asyncio.sleep(0.01)
        return answer


class KeyedNode(Indexed):
    def __init__(self, replica=None, partitions=1):
        """A second partition is empty, and node 2 is its only replica."""
        super().__init__(replica=replica, partitions=partitions)
        self.transactions = _TransactionsReplica()
        self.followers = {KEY: following(self.partition.leader_epoch), TRANSACTIONS: following(1, _TransactionsReplica)}
        self.is_follower_silent, self.has_controller = False, True
        self.feature_level, self.nodes, self.asked_levels = SUPPORTED_LEVEL, {}, []
        self.calls, self.barriers, self.decide = [], 0, lambda _: False
        self.leader_epochs = {KEY: self.partition.leader_epoch, TRANSACTIONS: 1}
        """As the controller has them. This node learns of a change only by a barrier."""
        self._apply_metadata()
        handlers, replicas = {}, SimpleNamespace(find=lambda key: self.partition if key == KEY else None)
        locator, caller = lone_locator(1, self, replicas, lambda: True), _Caller(self, handlers)
        followers = SimpleNamespace(find=lambda key: self.followers[key].partition if key in self.followers else None)
        self.other_confirmer = confirmation.LeaderConfirmer(None, followers, SimpleNamespace(node_id=2), None)
        confirmer = confirmation.LeaderConfirmer(lambda: self.image, replicas, caller, self._barrier)
        coordinator = SimpleNamespace(
            partition=self.transactions.partition, leader_epoch=1, has_committed=lambda one, _: self.decide(one)
        )
        asker = decisions.DecisionReader(lambda _: 1, lambda _: coordinator, caller, confirmer)
        self.logs, self.reader = leader_reads.LedLogs(locator), KeyReader(locator, caller)
        leader = leader_reads.LeaderKeyReader(self.logs, confirmer, asker)
        level = KeyRequestLevel(
            lambda: MetadataImage(feature_level=self.feature_level, nodes=self.nodes), self._require
        )
        handlers |= {
            leader_reads.READ_METHOD: leader.read_keys,
            leader_reads.HISTORY_METHOD: leader.read_history,
            decisions.METHOD: asker.answer,
            key_appends.METHOD: key_appends.LeaderKeyAppender(
                locator, self.logs, self.reader, confirmer, level, 1 << 24
            ).append,
        }
        self._router = key_appends.KeyAppendRouter(locator, caller, 1 << 24)

    def _apply_metadata(self):
        topics, others = {}, [replace(one, leader=2, replicas=(2,), isr=(2,)) for one in self.topic.partitions[1:]]
        for key, leader_epoch in self.leader_epochs.items():
            info = replace(self.topic.partitions[0], leader_epoch=leader_epoch)
            topics[key.topic_id] = replace(self.topic, topic_id=key.topic_id, partitions=(info, *others))
        self.image = MetadataImage(topics=topics, topic_ids={"t": KEY.topic_id})

    def answer_as_other(self, method, request):
        if method == confirmation.METHOD:
            return self.other_confirmer.answer(request)
        response = keys_pb2.ReadKeysResponse()
        self.other_confirmer.leave_to_sender(self.topic, (), response)
        return response.SerializeToString()

    async def _barrier(self, _):
        self.barriers += 1
        await asyncio.sleep(0.01)
        if not self.has_controller:
            raise SubmitRefused("no controller")
        self._apply_metadata()

    async def _require(self, level, timeout_s):
        self.asked_levels.append(level)
        await asyncio.sleep(0.01 if self.has_controller else timeout_s)
        if not self.has_controller:
            raise PenstockError(Reason.NOT_SERVING, "no controller")

    # ---- what happens

    def replace_unnoticed(self, key=KEY):
        """The follower leads now, and this node does not know."""
        self.leader_epochs[key] += 1
        self.followers[key] = type(self.followers[key])(leader_epoch=self.leader_epochs[key])

    def put(self, key, value):
        self.append([(key, value)])

    def put_in(self, transaction, *records, sequence=0):
        plain = build([NewRecord(key, value, 0) for key, value in records], stamp=ProducerStamp(*transaction, sequence))
        batch = seal(plain.records, header_of(plain)._replace(transactional=True))
        self.replica.send(batch_request(records)._replace(header=header_of(batch), payload=batch.SerializeToString()))
        self.replica.tell(TransactionRegistrationStatus.REGISTERED)
        self.replica.replicate()

    def end(self, transaction, *, committed):
        self.replica.end(transaction, committed)
        self.replica.replicate()

    def compact(self):
        """As LogCompactor does it."""
        self.partition.compaction.on_compacting(self.partition.high_watermark)
        with self.partition.compaction.rewriting():
            super().compact()

    def after_next_lookup(self, happen):
        """Let something happen between the index's next answer and the read of its candidates."""

        async def offsets(*arguments, **options):
            del self.index.offsets
            found = await self.index.offsets(*arguments, **options)
            happen()
            return found

        self.index.offsets = offsets

    # ---- calls

    async def get(self, key):
        response = await self.reader.latest(self.topic, [key], None, loop_s() + TIMEOUT_S)
        (result,) = pb.GetKeysResponse.FromString(response).results
        return result.record.value if result.HasField("record") else None

    async def history(self, key):
        records, rest = await self.page(key, range(EVERYTHING), 1_000)
        assert not rest
        return [record.value if record.HasField("value") else None for record in records]

    async def page(self, key, span, limit, *, newest_first=False):
        deadline_s = loop_s() + TIMEOUT_S
        return await self.reader.history(
            self.topic, 0, key, span, limit, newest_first=newest_first, deadline_s=deadline_s
        )

    async def append_if(self, key, expected_offset, *values, request_id=""):
        records = [{"value": value} for value in values or (b"v",)]
        request = pb.AppendToKeyRequest(
            key=key, expected_offset=expected_offset, records=records, request_id=request_id
        )
        return pb.AppendToKeyResponse.FromString(await self._router.append(self.topic, request, loop_s() + TIMEOUT_S))


async def waiting(*calls):
    """Start calls, and return their tasks once it is clear that they wait."""
    tasks = [asyncio.create_task(call) for call in calls]
    await asyncio.sleep(1)  # in virtual time
    assert not [task for task in tasks if task.done()]
    return tasks[0] if len(tasks) == 1 else tasks
