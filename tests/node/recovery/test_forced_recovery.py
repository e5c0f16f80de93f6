"""`penstockd recover-cluster` on the files of a stopped node: what it shows, changes and refuses."""

import contextlib
import random
import re
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from typer.testing import CliRunner, Result

from penstock.internal.v1 import metadata_pb2 as pb
from penstock.node.cluster.producer_ids import producer_id_base
from penstock.node.coordinators.internal_log.log import append_request, collect_latest
from penstock.node.coordinators.transaction.records import TransactionStateRecord, encode
from penstock.node.coordinators.transaction.states import TransactionMetadata, TransactionPhase
from penstock.node.coordinators.transaction.transactions_log import build_table
from penstock.node.main import app
from penstock.node.recovery import forced_metadata, forced_recovery
from penstock.node.recovery.forced_metadata import eligible
from penstock.node.recovery.stored_metadata import read_metadata
from penstock.raft.cluster_uuid import MAX_LENGTH, UPGRADED, may_be_same, succeeds, successor_of
from penstock.raft.journal import RaftJournal
from penstock.raft.machine import COMMAND
from penstock.raft.membership import VoterSet
from penstock.raft.metadata import command
from penstock.raft.metadata.apply_nodes import keeps_places
from penstock.raft.metadata.image import (
    TRANSACTIONS_TOPIC,
    Address,
    ConsumerGroupMetadata,
    GroupMemberInfo,
    MetadataImage,
    NodeInfo,
    PartitionInfo,
    TopicConfig,
    TopicInfo,
)
from penstock.raft.metadata.records import config_record, encode_image
from penstock.raft.metadata.recreation import commands_of
from penstock.raft.snapshot import SnapshotFrame
from penstock.storage import Committer, LogBatch, PartitionKey, Store, StoreOptions
from penstock.storage.writes import Append, CreateLog, Flush
from penstock.v1.backup_service_pb2 import BackupReport, TierLocationState
from tests.node.test_main import Node
from tests.storage.support import done, settle

pytestmark = pytest.mark.long

UUID = "c70d2d20-6fa9-4d7e-9cae-933f184b3eb0"
ORDERS, TRANSACTIONS, LATE = (bytes([number]) * 16 for number in (1, 2, 3))
LOST = ("--lost", "2", "--lost", "3")
LOCATION = TierLocationState(catalog="catalog", sequence=7, report={"pruned_ms": 5})
REPORTS = {"/backups": BackupReport(location="/backups", service={"every_ms": 1_000, "reported_ms": 5})}
CONFIG = TopicConfig(min_insync_replicas=2)
STATES = {
    "idle": TransactionMetadata(1, 5),
    "open": TransactionMetadata(3, 5, TransactionPhase.OPEN),
    "decided": TransactionMetadata(5, 5, TransactionPhase.COMMITTING),
}


def partition(index: int, replicas: tuple[int, ...], isr: tuple[int, ...], elr: tuple[int, ...] = ()) -> PartitionInfo:
    return PartitionInfo(index, replicas, isr, elr, isr[0], leader_epoch=4, partition_epoch=9, leader_node_epoch=5)


def former_image() -> MetadataImage:
    place = Address("127.0.0.1", 1)
    nodes = {one: NodeInfo(one, 5, bytes(16), bytes(16), place, place, voter=one < 4) for one in (1, 2, 3, 4)}
    orders = (
        partition(0, (2, 1, 3), (1, 2, 3)),
        partition(1, (2, 1, 3), (2,), (1,)),
        partition(2, (2, 1, 3), (2, 3)),
        partition(3, (2, 3), (2, 3)),
        partition(4, (2, 1, 4), (2, 4)),
    )
    transactions = tuple(partition(index, (2, 1, 3), (2, 3)) for index in range(2))
    topics = {
        ORDERS: TopicInfo(ORDERS, "orders", CONFIG, orders),
        TRANSACTIONS: TopicInfo(TRANSACTIONS, TRANSACTIONS_TOPIC, CONFIG, transactions, internal=True),
    }
    groups = {"g": ConsumerGroupMetadata("g", 7, generation=3, members={"m": GroupMemberInfo("m")})}
    image = MetadataImage(10, "c", command.SUPPORTED_LEVEL, nodes, topics, groups=groups)
    return replace(image, cluster_uuid=UUID, next_producer_id=1000, tier_location=LOCATION, backup_reports=REPORTS)


@pytest.fixture
def node(tmp_path: Path) -> Node:
    """Node 1. It does not know that the topic "late" or any of its records are committed."""
    node = Node(tmp_path)
    Store.format(node.data / "store", cluster_id="c", node_id=1)
    RaftJournal.format(node.data / "raft", "c", 1, founding=False)
    placed = pb.PartitionPlacement(replicas=[2, 1], isr=[1, 2], leader=2)
    late = pb.CreateTopic(topic_id=LATE, name="late", config=config_record(CONFIG), partitions=[placed])
    with contextlib.closing(RaftJournal.open(node.data / "raft")) as journal:
        voters = VoterSet.of(dict.fromkeys((1, 2, 3), "127.0.0.1:1"))
        journal.setCurrentTerm(2, None)
        journal.install_snapshot(SnapshotFrame(10, 2, voters, encode_image(former_image())).encode())
        journal.add(COMMAND + command.encode(pb.MetadataCommand(create_topic=late)), 11, 2)
        journal.learn_uuid(UUID)
    keys, values = zip(*(encode(TransactionStateRecord(*one)) for one in STATES.items()), strict=True)
    header, payload, *_ = append_request(keys, values, 1)
    with contextlib.closing(Store.open(node.data / "store")) as store:
        committer = Committer(store)
        for key in [(ORDERS, 0), (ORDERS, 1), (ORDERS, 2), (ORDERS, 4), (LATE, 0), (TRANSACTIONS, 1)]:
            [created] = committer.commit([CreateLog(PartitionKey(*key))])
            assert created.log is not None
            committer.commit([Append(created.log, 0, (LogBatch(0, 2, 0, 1, header, payload),))])
    return node


def recover(node: Node, *options: str) -> Result:
    return CliRunner().invoke(app, ["recover-cluster", "--config", str(node.config), *options])


@contextlib.contextmanager
def opened(node: Node) -> Iterator[tuple[RaftJournal, Store]]:
    journal, store = RaftJournal.open(node.data / "raft"), Store.open(node.data / "store")
    with contextlib.closing(journal), contextlib.closing(store):
        yield journal, store


def watermarks(store: Store) -> dict[tuple[bytes, int], int]:
    return {tuple(log.key): log.state.high_watermark for log in store.logs() if log.key.topic_id != TRANSACTIONS}


def check_recovered(node: Node) -> None:
    with opened(node) as (journal, store):
        image = read_metadata(journal)
        assert journal.cluster_uuid == image.cluster_uuid
        assert not may_be_same(image.cluster_uuid, UUID)
        assert (image.tier_location, image.backup_reports) == (LOCATION, REPORTS)
        assert journal.snapshot is not None
        assert list(SnapshotFrame.decode(journal.snapshot).membership.addresses) == [1]
        assert journal.may_vote
        assert [one.node_id for one in image.nodes.values() if one.voter] == [1]
        assert keeps_places(
            image.nodes[1], pb.Registration(store_id=store.identity.store_id, start_ids=[*store.start_ids(), bytes(16)])
        )
        orders = image.topics[ORDERS]
        assert orders.config == CONFIG
        assert [one.elr for one in orders.partitions] == [(1,), (1,), (1,), (1,), (4,)]
        assert [one.replicas for one in orders.partitions[2:4]] == [(2, 1, 3), (1, 3)]
        assert watermarks(store) == {(ORDERS, 0): 3, (ORDERS, 1): 3, (ORDERS, 2): 3, (ORDERS, 4): 0, (LATE, 0): 3}
        check_counters(image)
        check_transactions(image, store)


def check_counters(image: MetadataImage) -> None:
    info, group = image.topics[ORDERS].partitions[0], image.groups["g"]
    for narrow in (info.leader_epoch, info.partition_epoch, 2 * group.generation + 1, image.schemas.last_schema_id):
        assert 10**6 <= narrow < 2**31 // 100
    assert image.version >= 10**12
    assert image.next_producer_id >= 10**8
    assert len(list(commands_of(image))) < 1_000  # the entries of a backup
    assert not group.members


def check_transactions(image: MetadataImage, store: Store) -> None:
    log, latest = store.log(PartitionKey(TRANSACTIONS, 1)), {}
    assert log is not None
    collect_latest(latest, log.read(0, log.state.high_watermark, 1 << 20))
    states = dict(build_table(latest))
    phases = {name: state.state.value for name, state in states.items()}
    assert phases == {"idle": "aborting", "open": "aborting", "decided": "committing"}
    following = {state.following.producer_id for state in states.values()}
    assert len(following) == len(STATES)
    assert all(10**8 <= one - producer_id_base(image) < image.next_producer_id and one % 2 == 1 for one in following)


def test_without_confirmation_it_only_shows_what_may_be_missing(node: Node) -> None:
    shown = recover(node, *LOST)
    assert (shown.exit_code, "nothing was changed" in shown.stderr) == (1, True)
    assert re.sub(" +", " ", shown.stdout).splitlines()[2:8] == [
        "late/0 in sync offsets 0 to 3 complete on node 1",
        "orders/0 in sync offsets 0 to 3 complete on node 1",
        "orders/1 eligible offsets 0 to 3 complete on node 1",
        "orders/2 behind offsets 0 to 3 MAY LACK RECORDS on node 1",
        "orders/3 no replica no log EMPTY on node 1",
        "orders/4 behind offsets 0 to 3 complete on node 4",
    ]
    assert "metadata version 11" in shown.stdout
    with opened(node) as (journal, store):
        assert (journal.cluster_uuid, journal.last_index, set(watermarks(store).values())) == (UUID, 11, {0})


def test_the_node_goes_on_alone_with_all_its_records_and_fresh_numbers(node: Node) -> None:
    for is_repeated in (False, True):
        recovered = recover(node, *LOST, "--yes")
        assert (recovered.exit_code, "was recovered before" in recovered.stdout) == (0, is_repeated)
        check_recovered(node)


def crash(*_: object, **__: object) -> None:
    raise OSError("a test ends it here")


@pytest.mark.parametrize(("owner", "step"), [(RaftJournal, "begin_anew"), (Committer, "commit"), (Committer, "sync")])
def test_an_interrupted_recovery_must_be_repeated_before_a_start(node: Node, owner: type, step: str) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(owner, step, crash)
        assert recover(node, *LOST, "--yes").exit_code == 1
    assert "was interrupted on this node" in node.refusal()
    repeated = recover(node, *LOST, "--yes")
    assert (repeated.exit_code, "MAY LACK RECORDS" in repeated.stdout) == (0, True)
    check_recovered(node)
    assert sorted(path.name for path in node.data.iterdir()) == ["raft", "store"]


def test_a_recovery_that_a_full_store_refuses_must_be_repeated_before_a_start(node: Node) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(forced_recovery, "store_options", lambda _: StoreOptions(map_bytes=1))
        refused = recover(node, *LOST, "--yes")
    assert (refused.exit_code, "is full" in refused.stderr) == (1, True)
    assert "was interrupted on this node" in node.refusal()
    assert recover(node, *LOST, "--yes").exit_code == 0
    check_recovered(node)


def only_committed(journal: RaftJournal) -> MetadataImage:
    journal.deleteEntriesFrom(1)
    return read_metadata(journal)


MUTANTS: dict[str, tuple[object, str, Any]] = {
    "the UUID stays": (forced_recovery, "successor_of", lambda former, _: former),
    "epochs go on without a gap": (forced_metadata, "NARROW_GAP", 1),
    "producer ids go on without a gap": (forced_metadata, "PRODUCER_GAP", 2),
    "producer ids get no base": (forced_recovery, "producer_id_base", lambda _: 0),
    "only what is known as committed is applied": (forced_recovery, "read_metadata", only_committed),
    "the high watermarks stay": (forced_recovery, "_commit_logs", lambda *_: ()),
    "transactional ids keep their producer ids": (forced_recovery, "_with_new_producer_ids", lambda *_, **__: ()),
    "this node leads everything": (forced_metadata, "eligible", lambda *_, **__: (1,)),
}


@pytest.mark.parametrize("mutant", MUTANTS)
@pytest.mark.deliberate_bug
def test_a_broken_recovery_is_noticed(node: Node, monkeypatch: pytest.MonkeyPatch, mutant: str) -> None:
    monkeypatch.setattr(*MUTANTS[mutant])
    assert recover(node, *LOST, "--yes").exit_code == 0
    with pytest.raises(AssertionError):
        check_recovered(node)


@pytest.mark.parametrize(
    ("options", "text"),
    [
        (("--lost", "2"), "voters [1, 3] are a majority"),
        ((*LOST, "--lost", "1"), "only the other nodes of the cluster: [2, 3, 4]"),
        ((*LOST, "--lost", "9"), "only the other nodes"),
        ((), "exactly one"),
        ((*LOST, "--join"), "exactly one"),
    ],
)
def test_a_mistake_changes_nothing(node: Node, options: tuple[str, ...], text: str) -> None:
    refused = recover(node, *options, "--yes")
    assert (refused.exit_code, text in refused.stderr) == (2, True)
    with opened(node) as (journal, _):
        assert journal.cluster_uuid == UUID


@pytest.mark.parametrize("options", [(*LOST, "--yes"), ("--join", "--yes")])
def test_it_refuses_a_node_that_runs(node: Node, options: tuple[str, ...]) -> None:
    with opened(node):
        assert "in use by another process" in recover(node, *options).stderr


def test_a_survivor_whose_store_was_replaced_is_sent_to_count_as_lost(node: Node) -> None:
    refused = recover(node, "--join", "--yes")  # its metadata names another store
    assert (refused.exit_code, "with --lost 1 too" in refused.stderr) == (2, True)
    assert not (node.data / "raft.replaced-1").exists()


@pytest.mark.parametrize("has_peer", [True, False])
def test_no_state_is_overridden_that_another_survivor_may_have_intact(node: Node, has_peer: bool) -> None:
    with opened(node) as (_, store):
        log = store.log(PartitionKey(TRANSACTIONS, 1))
        done(store, Flush(log))
        header, payload, *_ = append_request([b"key"], [b"decision"], 1)
        done(store, Append(log, 0, (LogBatch(3, 3, 0, 1, header, payload),)), Flush(log))
        with store.environment.begin(write=True) as txn, txn.cursor(store.environment.db["inline"]) as pieces:
            assert pieces.last()
            pieces.put(bytes(pieces.key()), b"damaged")
        records = list(forced_recovery._with_new_producer_ids(log, 1, 2, has_peer=has_peer))
    assert len(records) == (0 if has_peer else len(STATES))


def test_another_survivor_keeps_its_store_and_forgets_its_cluster(node: Node) -> None:
    assert recover(node, *LOST, "--yes").exit_code == 0  # now its metadata names its store
    assert (recover(node, "--join").exit_code, (node.data / "raft.replaced-1").exists()) == (1, False)
    assert recover(node, "--join", "--yes").exit_code == 0
    with opened(node) as (journal, store):
        assert (journal.cluster_uuid, journal.may_vote, len(store.logs())) == ("", False, 6)
    assert (node.data / "raft.replaced-1").is_dir()
    assert "raft.replaced-1 back in its place" in recover(node, *LOST, "--yes").stderr


def test_a_node_without_its_log_does_not_lead_where_another_survivor_has_a_replica() -> None:
    assert eligible(partition(0, (1, 4, 2), (1, 4, 2)), 1, {2, 3}, has_log=False) == (4,)
    assert eligible(partition(0, (1, 4, 2), (1, 2)), 1, {2, 3}, has_log=False) == (4,)
    assert eligible(partition(0, (1, 3, 2), (1, 2)), 1, {2, 3}, has_log=False) == (1,)


def test_damage_is_shown_and_locks_no_other_records_in(node: Node) -> None:
    with opened(node) as (_, store):
        log = store.log(PartitionKey(TRANSACTIONS, 1))
        header, payload, *_ = append_request([b"key"], [random.Random(1).randbytes(100_000)], 1)
        done(store, Append(log, 0, (LogBatch(3, 3, 0, 1, header, payload),)))
        settle(store)
    (segment,) = (node.data / "store" / "segments").iterdir()
    segment.unlink()
    assert CliRunner().invoke(app, ["check-store", "--config", str(node.config)]).exit_code == 1
    recovered = recover(node, *LOST, "--yes")
    assert (recovered.exit_code, recovered.stdout.count("DAMAGED on node 1")) == (0, 1)


@pytest.mark.parametrize(
    ("info", "leaders"),
    [
        (partition(0, (4, 1, 2), (1, 2, 4)), (1,)),
        (partition(0, (1, 5, 4), (5,), (4,)), (4, 5)),
        (partition(0, (4, 1, 2), (2,)), (1,)),
        (partition(0, (5, 4, 2), (2,)), (5,)),
    ],
)
def test_the_best_replica_that_is_left_leads(info: PartitionInfo, leaders: tuple[int, ...]) -> None:
    assert eligible(info, 1, {2, 3}) == leaders


@pytest.mark.parametrize("first", [UUID, UPGRADED + UUID])
def test_a_uuid_succeeds_only_those_from_which_it_was_recovered(first: str) -> None:
    second, rival = successor_of(first, b"1" * 16), successor_of(first, b"2" * 16)
    third, stranger = successor_of(second, b"3" * 16), successor_of(UPGRADED, b"4" * 16)
    uuids = (first, second, rival, third, stranger)
    pairs = [(one, other) for one in uuids for other in uuids if one != other]
    assert not any(may_be_same(*pair) for pair in pairs)
    later = {(second, first), (rival, first), (third, first), (third, second), (third, rival)}
    assert {pair for pair in pairs if succeeds(*pair)} == later
    assert not may_be_same(stranger, UPGRADED)
    assert len(third) <= MAX_LENGTH
