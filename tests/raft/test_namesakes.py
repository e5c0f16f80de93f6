"""Two clusters of one name that were founded without a UUID, of which only one has got it. Real nodes and metadata."""

import logging
from pathlib import Path

import pytest

from penstock.internal.v1 import metadata_pb2 as pb
from penstock.internal.v1 import raft_pb2_grpc
from penstock.node.services.rpc.callee_check import PeerCalleeCheckInterceptor, at_both_paths
from penstock.node.services.rpc.server import new_server
from penstock.raft.cluster import RaftConfig, RaftNode
from penstock.raft.journal import RaftJournal
from penstock.raft.journal_records import NO_OP
from penstock.raft.metadata.command import UUID_LEVEL, decode_result, encode, uuid_given_by
from penstock.raft.metadata.machine import MetadataStateMachine
from penstock.v1 import common_pb2
from tests.raft.members import WAIT_S, Member, Members, settled
from tests.waiting import until

pytestmark = pytest.mark.long

UUID = "upgraded:5f0c1b1e"


class Node(Member):
    """A member with metadata, and with the check that a peer listener makes."""

    async def bind(self) -> None:
        self.machine = MetadataStateMachine(lambda _: None)
        self.proxy = RaftNode(RaftConfig(self.node_id, self.root, {}), self.machine).servicer()
        self.server = new_server([PeerCalleeCheckInterceptor(lambda: self.node.callee(self.node_id))])
        raft_pb2_grpc.add_RaftServiceServicer_to_server(self.proxy, at_both_paths(self.server))
        self.port = self.server.add_insecure_port(f"127.0.0.1:{self.port}")

    async def run(self, voters: dict[int, str]) -> None:
        machine = self.machine
        config = RaftConfig(
            self.node_id,
            self.root,
            voters,
            observer=self.node_id not in voters,
            applied_uuid=lambda: machine.image.known_uuid,
            registered_journals=lambda: machine.image.journal_ids,
            uuid_given_by=uuid_given_by,
        )
        self.node = RaftNode(config, machine)
        self.node._servicer = self.proxy
        await self.node.start()
        await self.server.start()

    def state(self) -> tuple[object, ...]:
        return self.node.term, self.node.leader, self.node.cluster_uuid, self.machine.image.journal_ids


class Cluster(Members):
    """Three voters."""

    def __init__(self, root: Path) -> None:
        super().__init__(root)
        self.members = {node_id: Node(node_id, root) for node_id in self.members}

    async def do(self, **kind: object) -> pb.MetadataResult:
        """Commit a command, and wait until all nodes that run have applied it."""
        applied = await self.submit(await self.leader(), encode(pb.MetadataCommand(**kind)))
        running = [member for member in self.members.values() if member.server is not None]
        await until(lambda: all(member.node.applied_index >= applied.index for member in running))
        return decode_result(applied.result)

    async def found(self, registered: tuple[int, ...] = (1, 2, 3)) -> None:
        await self.do(genesis=pb.Genesis(cluster_id="test", feature_level=UUID_LEVEL - 1))
        for node_id in registered:
            journal_id, address = self.members[node_id].node.journal_id, pb.NodeAddress(host="unused", port=1)
            registration = pb.Registration(
                node_id=node_id,
                cluster_id="test",
                store_id=journal_id,
                start_ids=[journal_id],
                client_address=address,
                peer_address=address,
                durability=common_pb2.DURABILITY_COMMIT,
                supported_level=UUID_LEVEL,
                journal_id=journal_id,
            )
            await self.do(register_node=pb.RegisterNode(registration=registration, voter=True))

    async def identify(self) -> None:
        await self.do(raise_feature_level=pb.RaiseFeatureLevel(feature_level=UUID_LEVEL))
        await self.do(identify_cluster=pb.IdentifyCluster(cluster_uuid=UUID))

    async def stop(self, *node_ids: int) -> None:
        for node_id in node_ids:
            await self.members[node_id].stop()

    def raise_term(self, *node_ids: int) -> None:
        """As if these nodes, which are stopped, had seen many elections."""
        for node_id in node_ids:
            journal = RaftJournal.open(self.members[node_id].root / "raft")
            journal.setCurrentTerm(journal.getCurrentTerm() + 100, None)
            journal.close()


@pytest.mark.parametrize("leader_has_uuid", [False, True])
async def test_a_leader_does_not_lead_the_node_of_a_namesake(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, leader_has_uuid: bool
) -> None:
    caplog.set_level(logging.INFO, "penstock.raft.transport")
    async with Cluster(tmp_path / "leading") as leading, Cluster(tmp_path / "other") as other:
        for cluster in (leading, other):
            await cluster.found()
        await (leading if leader_has_uuid else other).identify()
        for cluster in (leading, other):
            await cluster.stop(1, 2, 3)
        leading.raise_term(1, 2)
        victim = other.members[3]
        victim.port = leading.members[3].port
        await other.restart(victim)
        await until(lambda: victim.node.applied_index > 1)
        before = victim.state()
        caplog.clear()
        for node_id in (1, 2):
            await leading.restart(leading.members[node_id])
        await leading.do(allocate_producer_ids=pb.AllocateProducerIds(count=1))

        def is_refused() -> bool:
            return any(victim.address in line and "another cluster" in line for line in caplog.messages)

        await until(lambda: is_refused() or victim.state() != before)
        assert victim.state() == before
        assert not any(victim.node.is_connected(node_id) for node_id in (1, 2))


@pytest.mark.parametrize("registered", [(1, 2, 3), (1, 2)])
async def test_a_member_that_slept_through_the_upgrade_catches_up_though_its_term_is_higher(
    tmp_path: Path, registered: tuple[int, ...]
) -> None:
    async with Cluster(tmp_path) as cluster:
        await cluster.found(registered)
        await cluster.stop(3)
        await cluster.identify()
        cluster.raise_term(3)
        await cluster.restart(cluster.members[3])
        await until(lambda: cluster.members[3].node.cluster_uuid == UUID)


@pytest.mark.parametrize("registered", [(1, 2, 3), (1, 2)])
async def test_a_member_with_the_longest_log_is_elected_though_it_has_not_applied_the_uuid(
    tmp_path: Path, registered: tuple[int, ...]
) -> None:
    async with Cluster(tmp_path) as cluster:
        knowing, behind = cluster.members[1], cluster.members[3]
        await cluster.found(registered)
        await cluster.stop(3)
        await cluster.identify()
        await cluster.stop(1, 2)
        source, journal = (RaftJournal.open(member.root / "raft") for member in (knowing, behind))
        journal.deleteEntriesFrom(journal.getRaftCommitIndex())
        for entry in source[len(journal) :]:
            journal.add(*entry)
        journal.setCurrentTerm(max(source.getCurrentTerm(), journal.getCurrentTerm()), None)
        journal.add(NO_OP, journal.last_index + 1, journal[-1].term)
        assert (source.cluster_uuid, journal.cluster_uuid) == (UUID, "upgraded:")
        source.close()
        journal.close()
        for member in (knowing, behind):
            await cluster.restart(member)
        await settled(lambda: behind.node.barrier(WAIT_S))
        await until(lambda: behind.node.cluster_uuid == UUID)


async def test_a_member_whose_log_lacks_the_uuid_is_not_elected_though_that_log_is_newer(tmp_path: Path) -> None:
    """It has got that log from a namesake, from which it could not tell its own cluster yet."""
    async with Cluster(tmp_path) as cluster:
        knowing, misled = cluster.members[1], cluster.members[3]
        await cluster.found()
        await cluster.stop(3)
        await cluster.identify()
        await cluster.stop(1, 2)
        cluster.raise_term(3)
        journal = RaftJournal.open(misled.root / "raft")
        foreign_term = journal.getCurrentTerm()
        journal.add(NO_OP, journal.last_index + 1, foreign_term)
        journal.close()
        for member in (knowing, misled):
            await cluster.restart(member)
        await until(lambda: misled.node.term > foreign_term + 1 or misled.node.is_leader)
        assert not misled.node.is_leader
        await cluster.restart(cluster.members[2])
        await until(lambda: misled.node.cluster_uuid == UUID)


async def test_a_node_with_an_empty_disk_catches_up(tmp_path: Path) -> None:
    async with Cluster(tmp_path) as cluster:
        await cluster.found()
        await cluster.identify()
        empty = Node(4, tmp_path)
        empty.format(founding=False)
        await empty.bind()
        await empty.run(cluster.voters)
        cluster.members[4] = empty
        await until(lambda: empty.node.cluster_uuid == UUID)
