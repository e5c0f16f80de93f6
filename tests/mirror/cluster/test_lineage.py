"""Programs recognize a topic that goes on elsewhere, up to where it was taken over, and no other topic."""

import asyncio
import json
from dataclasses import asdict, dataclass

import grpc
import pytest

from penstock.backup.calls.leaders import BackupLeaders
from penstock.backup.create import restore_point
from penstock.cli import run
from penstock.client import Deduplicator, OffsetOutOfRangeError, TopicPartition, read_pieces, read_table
from penstock.client.blocking import Admin, Consumer, Producer
from penstock.mirror.admin import MirrorAdmin
from penstock.mirror.failover import ForcedPromotionJob
from penstock.mirror.penstock_source import PenstockSource
from penstock.mirror.promotion import PromotionJob, PromotionOptions
from penstock.mirror.runner import MirrorOptions, MirrorRunner
from penstock.mirror.target import MirrorTarget
from penstock.mirror.topics import TopicSelection
from penstock.v1.producer_service_pb2 import PublishRequest
from penstock.v1.producer_service_pb2_grpc import ProducerServiceStub
from tests.client.tables.samples import send
from tests.cluster.conftest import CALM
from tests.waiting import poll_until, wait_until

pytest.importorskip("deltalake")
from tests.client.tables.test_lake import catch_up, stored, write_without_ranges

pytestmark = pytest.mark.long


@dataclass(frozen=True)
class Topic:
    at: str
    name: str

    def cli(self, *words, code=0):
        assert run([*map(str, words), "--bootstrap-server", self.at]) == code

    def write(self, *numbers):
        """All records have one timestamp, so that only the lineage tells them apart."""
        send(self.at, self.name, numbers, timestamp_ms=5, partition=0)

    def delete(self):
        with Admin(self.at) as admin:
            admin.delete_topic(self.name)

    def save(self, folder, code=0):
        self.cli("backup", "create", folder, "--topics", self.name, code=code)

    def restored(self, folder, at, suffix):
        copy = Topic(at, self.name + suffix)
        copy.cli("backup", "restore", folder, "--rename", f"{self.name}={copy.name}")
        return copy

    def mirrored(self, at, *, promotes=False):
        asyncio.run(self._mirror(at, promotes))
        return Topic(at, self.name)

    async def _mirror(self, at, promotes):
        async with MirrorAdmin(self.at) as admin, MirrorTarget(at) as target:
            source = PenstockSource(admin)
            runner = MirrorRunner(source, target, MirrorOptions(TopicSelection([self.name])), print)

            async def has_caught_up():
                mirrors = await target.list_mirrors(include_partitions=True)
                return any(one.name == self.name and one.partitions[0].progress.has_caught_up for one in mirrors)

            task = asyncio.create_task(runner.run())
            try:
                await poll_until(has_caught_up)
                if promotes:
                    await PromotionJob(source, target, PromotionOptions(quiet_ms=0), print).run([self.name])
            finally:
                task.cancel()
                await asyncio.wait([task])
                await source.close()

    def force(self):
        self.cli("mirror", "promote", self.name, "--force", "--yes")


class Programs:
    """The three kinds of programs that remember what they have handled."""

    def __init__(self, folder):
        folder.mkdir()
        self.marks, self.lake, self.offsets, self.rows = folder / "marks.db", folder / "lake", "{}", []

    def handle(self, topic, *expected, unmarked=()):
        """Each program reads the topic, and must find just these numbers new."""
        (piece,) = read_pieces(topic.at, topic.name, since=json.loads(self.offsets))
        self.offsets = json.dumps(piece.offsets)
        assert [row["n"] for row in piece.table.to_pylist()] == list(expected)
        assert self._unmarked(topic, piece.offsets[0].offset) == [*unmarked, *expected]
        self.rows += expected
        catch_up(topic.at, topic.name, self.lake)
        assert stored(self.lake) == sorted(self.rows)

    def _unmarked(self, topic, count):
        numbers = []
        with Consumer(topic.at) as consumer, Deduplicator(self.marks, topic_id=consumer.topic_id) as once:
            consumer.assign({TopicPartition(topic.name, 0): 0})
            handle = once.wrap(lambda record: numbers.append(json.loads(record.value)["n"]))
            while len(numbers) + once.duplicates < count:
                for record in consumer.poll():
                    handle(record)
        return numbers


@pytest.fixture(scope="module")
def sites(start_cluster):
    return [start_cluster(1, offsets_topic_partitions=1, **CALM).bootstrap for _ in range(2)]


@pytest.fixture
def first(sites, request):
    topic = Topic(sites[0], request.node.name)
    topic.cli("topic", "create", topic.name)
    topic.write(0, 1)
    return topic


def test_a_forced_switch_and_the_way_back(sites, first, tmp_path):
    steady, early, idle = (Programs(tmp_path / name) for name in ("steady", "early", "idle"))
    early.handle(first, 0, 1)
    second = first.mirrored(sites[1])
    early.handle(second, unmarked=(0, 1))  # marks of the source count only after the promotion
    first.write(2, 3)
    steady.handle(first, 0, 1, 2, 3)
    idle.handle(first, 0, 1, 2, 3)
    second.force()
    second.write(12)
    steady.handle(second, 12)
    first.delete()
    third = second.mirrored(sites[0], promotes=True)
    third.write(23, 24)
    steady.handle(third, 23, 24)
    early.handle(third, 12, 23, 24)
    idle.handle(third, 12, 23, 24)


def test_a_backup_that_is_restored_twice_and_saved_again(sites, first, tmp_path):
    old, young = Programs(tmp_path / "old"), Programs(tmp_path / "young")
    first.save(tmp_path / "one")
    first.write(2)
    old.handle(first, 0, 1, 2)
    beside, elsewhere = (first.restored(tmp_path / "one", at, "-copy") for at in sites)
    beside.write(12)
    elsewhere.write(22)
    young.handle(beside, 0, 1, 12)
    young.handle(elsewhere, 22)
    young.handle(first, 2)
    elsewhere.save(tmp_path / "two")
    last = elsewhere.restored(tmp_path / "two", sites[1], "-again").mirrored(sites[0])
    last.force()
    old.handle(last, 22)


def test_an_older_backup_is_restored_before_the_right_one(first, tmp_path):
    programs = Programs(tmp_path / "programs")
    first.save(tmp_path / "older")
    first.write(2, 3)
    programs.handle(first, 0, 1, 2, 3)
    first.write(4)
    first.save(tmp_path / "right")
    programs.handle(first.restored(tmp_path / "older", first.at, "-older"))
    programs.handle(first.restored(tmp_path / "right", first.at, "-right"), 4)


def test_trimmed_records_are_backfilled_from_restores(first, tmp_path):
    first.save(tmp_path / "short")
    first.write(2, 3, 4)
    first.save(tmp_path / "long")
    first.write(5)
    with Admin(first.at) as admin:
        admin.trim_topic(first.name, 4)
    copies = [first.restored(tmp_path / name, first.at, name) for name in ("short", "long")]
    catch_up(first.at, first.name, tmp_path / "lake")
    write_without_ranges(first.at, first.name, tmp_path / "former")
    first.write(6)
    for lake in (tmp_path / "lake", tmp_path / "former"):
        assert [catch_up(one.at, one.name, lake) for one in (*copies, first, *copies)] == [2, 2, 1, 0, 0]
        assert stored(lake) == list(range(7))


def save_with_open_transaction(topic, folder):
    """The backup has 0, 1 and 3. The transaction with 2 and 4 commits afterwards."""
    with Producer(topic.at, transactional_id=topic.name) as producer, producer.transaction() as transaction:
        transaction.send(topic.name, b'{"n": 2}', partition=0).result()
        topic.write(3)
        transaction.send(topic.name, b'{"n": 4}', partition=0).result()
        topic.save(folder)
    topic.write(5)
    wait_until(lambda: len(read_table(topic.at, topic.name)) == 6)


def test_a_transaction_that_a_copy_lacks_is_not_skipped_elsewhere(first, tmp_path):
    save_with_open_transaction(first, tmp_path / "open")
    first.save(tmp_path / "later")
    copy, twin = (first.restored(tmp_path / "open", first.at, suffix) for suffix in ("-copy", "-twin"))
    later = first.restored(tmp_path / "later", first.at, "-later")
    (piece,) = read_pieces(copy.at, copy.name)
    offsets = json.loads(json.dumps(piece.offsets))
    assert len(read_table(twin.at, twin.name, since=offsets)) == 0
    for topic in (first, later):
        lake = tmp_path / topic.name
        assert [catch_up(one.at, one.name, lake) for one in (copy, twin, topic, first, later)] == [3, 0, 3, 0, 0]
        assert stored(lake) == list(range(6))
        with pytest.raises(OffsetOutOfRangeError, match=r"since=offsets \| \{0: 2\}"):
            read_table(topic.at, topic.name, since=offsets)
        assert read_table(topic.at, topic.name, since=offsets | {0: 2})["n"].to_pylist() == [2, 3, 4, 5]
        assert len(read_table(topic.at, topic.name, until=offsets)) == 5
    (whole,) = read_pieces(first.at, first.name, until=5)
    (passed,) = read_pieces(copy.at, copy.name, since=whole.offsets)
    assert len(passed.table) == 0
    assert read_table(later.at, later.name, since=passed.offsets)["n"].to_pylist() == [5]


def test_records_that_a_damaged_backup_has_lost_are_not_skipped_elsewhere(first, tmp_path):
    first.write(2)
    first.save(tmp_path / "backups")
    (segment,) = (tmp_path / "backups" / "segments").iterdir()
    segment.write_bytes(segment.read_bytes()[:-1] + b"?")
    copy = Topic(first.at, "damaged")
    options = f"--rename={first.name}={copy.name}", "--skip-damaged", "--bootstrap-server", copy.at
    run(["backup", "restore", str(tmp_path / "backups"), *options])
    (piece,) = read_pieces(copy.at, copy.name)
    assert (len(piece.table) < 3, piece.offsets[0].offset) == (True, 3)
    with pytest.raises(OffsetOutOfRangeError, match="damaged"):
        read_table(first.at, first.name, since=piece.offsets)
    assert sum(catch_up(one.at, one.name, tmp_path / "lake") for one in (copy, first)) == 3
    assert stored(tmp_path / "lake") == [0, 1, 2]


@pytest.mark.parametrize("position", [0, 1])
def test_a_copy_that_starts_above_a_reader_stops_it(sites, tmp_path, position):
    topic = Topic(sites[0], f"trimmed-{position}")
    topic.cli("topic", "create", topic.name, "--partitions", 2)
    send(topic.at, topic.name, [9], partition=1)
    topic.write(*range(position))
    catch_up(topic.at, topic.name, tmp_path / "lake")
    (piece,) = read_pieces(topic.at, topic.name)
    topic.write(1, 2, 3)
    with Admin(topic.at) as admin:
        admin.trim_topic(topic.name, {0: 2})
    topic.save(tmp_path / "backups")
    copy = topic.restored(tmp_path / "backups", topic.at, "-copy")
    with pytest.raises(OffsetOutOfRangeError):
        read_table(copy.at, copy.name, since=piece.offsets)
    with pytest.raises(OffsetOutOfRangeError):
        catch_up(copy.at, copy.name, tmp_path / "lake")


def test_a_backup_of_a_mirror_that_is_promoted_meanwhile(sites, first, tmp_path, monkeypatch):
    programs, second = Programs(tmp_path / "programs"), first.mirrored(sites[1])
    first.write(2)
    programs.handle(first, 0, 1, 2)
    ends = BackupLeaders.ends

    async def promoted_before(*arguments, **options):
        monkeypatch.undo()
        async with MirrorTarget(second.at) as target:
            await ForcedPromotionJob(target, 60_000, print).run([second.name])
        await asyncio.to_thread(second.write, 12)
        return await ends(*arguments, **options)

    monkeypatch.setattr(restore_point, "WAITS_MS", ())
    monkeypatch.setattr(BackupLeaders, "ends", promoted_before)
    second.save(tmp_path / "backups", code=10)  # without a pause it is no restore point
    programs.handle(second.restored(tmp_path / "backups", sites[1], "-copy"), 12)


def test_a_topic_that_is_created_anew_with_the_same_settings_is_another(first, tmp_path):
    programs = Programs(tmp_path / "programs")
    first.save(tmp_path / "backups")
    topic = first.restored(tmp_path / "backups", first.at, "-copy")
    programs.handle(topic, 0, 1)
    with Admin(topic.at) as admin:
        config = asdict(admin.describe_topic(topic.name).config)
        topic.delete()
        admin.create_topic(topic.name, config=config)
    topic.write(10, 11, 12)
    with pytest.raises(OffsetOutOfRangeError, match="offset 2 is of another topic") as refusal:
        read_table(topic.at, topic.name, since=json.loads(programs.offsets))
    assert "{p: o[0] for p, o in offsets.items()}" in str(refusal.value)
    plain = {p: o[0] for p, o in json.loads(programs.offsets).items()}
    assert read_table(topic.at, topic.name, since=plain)["n"].to_pylist() == [12]
    programs.offsets = "{}"
    programs.handle(topic, 10, 11, 12)


def test_a_request_id_is_recognized_after_a_switch_and_a_restore(sites, first, tmp_path):
    def publish(topic, request_id):
        request = PublishRequest(topic=topic.name, request_id=request_id, records=[{"value": b"v"}])
        with grpc.insecure_channel(topic.at) as channel:
            (record,) = ProducerServiceStub(channel).Publish(request, timeout=60).records
        return record.offset, record.duplicate

    assert publish(first, "a") == (2, False)
    second = first.mirrored(sites[1], promotes=True)
    assert publish(second, "a") == (2, True)
    second.save(tmp_path)
    assert publish(second, "b") == (3, False)
    third = second.restored(tmp_path, sites[0], "-copy")
    assert [publish(third, "a"), publish(third, "b")] == [(2, True), (3, False)]
