"""Restores of damaged backups into a cluster in memory, and what the commands say about the damage."""

import errno
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest

from penstock.backup.create.backup_job import BackupJob
from penstock.backup.errors import ArchivedObjectError, BackupError, DamagedObjectError, DiskReadError
from penstock.backup.formats.backup_format import METADATA, SEGMENTS, LostOffsets, SegmentWithContent, path_of
from penstock.backup.locations.folder_store import FolderObjectStore
from penstock.backup.locations.repository import BackupRepository
from penstock.backup.rate_limiter import ByteRateLimiter
from penstock.backup.restore.restore_job import RestoreJob, RestoreOptions, RestoreProgress
from penstock.client.admin.topic_config import config_message, config_of
from penstock.client.records import TopicPartition
from penstock.internal.v1 import data_pb2
from penstock.protocol.empty_batch import EMPTY_PAYLOAD
from penstock.protocol.lineage import NO_LINEAGE
from tests.backup.tiered_partitions.world import refuse
from tests.backup.world import cut_of, write_backup
from tests.commands import run_command

FIRST, SECOND, THIRD = cut_of(3, 3), cut_of(2, 2, start=6), cut_of(5, start=10)
OLD, NEW = "2026-01-01T00-00-00.000Z", "2026-01-02T00-00-00.000Z"
DAMAGED = RestoreOptions(skips_damaged=True)


class MemoryCluster:
    """What a restore needs of a cluster. It is interrupted after `requests_left` requests with batches."""

    def __init__(self) -> None:
        self.restoring: dict[str, str] = {}
        self.logs: dict[TopicPartition, list[data_pb2.StoredBatch]] = {}
        self.requests_left = 1000
        self.stated: dict[str, object] = {}
        """The last lineage that a request has given each topic."""

    async def check_own_addresses(self) -> None:
        """Its one node has an address of its own."""

    async def list_tiers(self) -> SimpleNamespace:
        return SimpleNamespace(cluster_uuid="target")

    async def list_topics(self) -> list[SimpleNamespace]:
        return [
            SimpleNamespace(
                name=name,
                topic_id=b"",
                partitions=[0],
                config=SimpleNamespace(restoring=mark),
                lineage=self.stated.get(name) or NO_LINEAGE,
            )
            for name, mark in self.restoring.items()
        ]

    async def describe_topic(self, _name: str) -> SimpleNamespace:
        return SimpleNamespace(config=config_of(config_message({"cleanup_policy": "none"})))

    def now_ms(self) -> int:
        return 0

    async def list_brokers(self) -> list[SimpleNamespace]:
        return [SimpleNamespace(node_id=node, machine="", rack="") for node in [1]]

    async def create_topic(
        self, name: str, _partitions: int, _factor: int, config: Mapping[str, str], *, validate_only: bool
    ) -> SimpleNamespace:
        if not validate_only:
            self.restoring[name] = config["restoring"]
            self.stated[name] = config.get("lineage")
        return SimpleNamespace(config=config_of(config_message(config)))

    async def alter_topic(
        self,
        name: str,
        config: Mapping[str, str] | None = None,
        *,
        reset: Iterable[str] = (),
        validate_only: bool = False,
    ) -> SimpleNamespace:
        if not validate_only:
            self.restoring[name] = "" if [*reset] else dict(config or {})["restoring"]
            self.stated[name] = dict(config or {}).get("lineage")
        return SimpleNamespace(config=config_of(config_message(config)))

    async def restore_metadata(self, entries: Iterable[bytes], *, validate_only: bool) -> list[str]:
        del entries, validate_only
        return []

    def writer(self, place: TopicPartition, _topic_id: bytes, backup: str) -> SimpleNamespace:
        log = self.logs.setdefault(place, [])

        async def write(batches: Sequence[data_pb2.StoredBatch]) -> int:
            assert self.restoring[place.topic] == backup
            for batch in batches:
                if not self.requests_left:
                    raise ConnectionError
                self.requests_left -= 1
                assert batch.base_offset == (log[-1].last_offset + 1 if log else 0)
                log.append(batch)
            return log[-1].last_offset + 1 if log else 0

        return SimpleNamespace(write=write)

    def offsets(self, topic: str) -> list[int]:
        """The offsets of a topic's records."""
        batches = [one for one in self.logs[TopicPartition(topic, 0)] if one.batch != EMPTY_PAYLOAD]
        return [offset for one in batches for offset in range(one.base_offset, one.last_offset + 1)]


@pytest.fixture
async def place(tmp_path: Path) -> BackupRepository:
    """Two backups of the same topics. The new one has more records."""
    made = BackupRepository(str(tmp_path))
    await write_backup(made, OLD, {"orders": [[FIRST]], "users": [[cut_of(1)]]})
    await write_backup(made, NEW, {"orders": [[FIRST, SECOND, THIRD]], "users": [[cut_of(1)]]})
    return made


async def restored(
    cluster: MemoryCluster,
    place: BackupRepository,
    wishes: RestoreOptions = RestoreOptions(),  # noqa: B008  immutable
    **options: bool,
) -> RestoreProgress:
    restoration = RestoreJob(cluster, place, ByteRateLimiter(None), lambda: 0.0)  # type: ignore[arg-type]  a part of one
    await restoration.run(await place.find(None), wishes, validate_only=options.get("validate_only", False))
    return restoration.result


async def flip(place: BackupRepository, cut: SegmentWithContent) -> None:
    """Change the last byte, which only its checksum shows."""
    await place.store.write(SEGMENTS + cut.segment.name, cut.content[:-1] + b"?")


async def test_a_backup_with_a_missing_segment_is_refused_before_anything_changes(place: BackupRepository) -> None:
    await place.store.delete([SEGMENTS + SECOND.segment.name])
    cluster = MemoryCluster()
    for validate_only in (True, False):
        with pytest.raises(BackupError) as error:
            await restored(cluster, place, validate_only=validate_only)
        for text in ("orders, partition 0, offsets 6 to 9", "--skip-damaged", f"--backup {OLD}"):
            assert text in str(error.value)
    assert cluster.restoring == {}


async def test_all_that_is_whole_comes_back_at_its_offsets(place: BackupRepository) -> None:
    await place.store.delete([SEGMENTS + SECOND.segment.name])
    await place.store.write(SEGMENTS + FIRST.segment.name, FIRST.content[:-1])
    cluster = MemoryCluster()
    lost = [LostOffsets("orders", 0, 3, 9)]
    assert (await restored(cluster, place, DAMAGED, validate_only=True)).lost == lost
    assert (await restored(cluster, place, DAMAGED)).lost == lost
    assert cluster.offsets("orders") == [0, 1, 2, 10, 11, 12, 13, 14]
    assert cluster.offsets("users") == [0]
    assert cluster.restoring == {"orders": "", "users": ""}


async def test_the_end_of_a_log_stays_where_it_was(place: BackupRepository) -> None:
    await place.store.delete([SEGMENTS + THIRD.segment.name])
    cluster = MemoryCluster()
    assert (await restored(cluster, place, DAMAGED)).lost == [LostOffsets("orders", 0, 10, 14)]
    assert cluster.logs[TopicPartition("orders", 0)][-1].last_offset == 14


async def test_a_restore_that_meets_a_wrong_byte_can_go_on(place: BackupRepository) -> None:
    await flip(place, SECOND)
    cluster = MemoryCluster()
    with pytest.raises(BackupError, match="orders, partition 0, offsets 8 to 9"):
        await restored(cluster, place)
    assert (await restored(cluster, place, DAMAGED)).lost == [LostOffsets("orders", 0, 8, 9)]
    assert cluster.offsets("orders") == [*range(8), *range(10, 15)]


async def test_what_was_left_out_before_an_interruption_is_named_too(place: BackupRepository) -> None:
    await flip(place, FIRST)
    cluster = MemoryCluster()
    cluster.requests_left = 4
    with pytest.raises(ConnectionError):
        await restored(cluster, place, DAMAGED)
    cluster.requests_left = 1000
    with pytest.raises(BackupError, match="was begun with --skip-damaged"):
        await restored(cluster, place)
    assert (await restored(cluster, place, DAMAGED)).lost == [LostOffsets("orders", 0, 3, 5)]
    assert cluster.offsets("orders") == [*range(3), *range(6, 15)]


async def test_users_and_schemas_that_are_lost_are_named(place: BackupRepository) -> None:
    name = METADATA + (await place.find(None)).metadata
    await place.store.delete([name])
    cluster = MemoryCluster()
    with pytest.raises(BackupError, match=r"Missing: users, ACLs, limits and schemas\."):
        await restored(cluster, place)
    assert cluster.restoring == {}
    result = await restored(cluster, place, DAMAGED)
    assert (result.lacks_metadata, result.lost) == (True, [])


@pytest.mark.parametrize("wants_schemas", [False, True])
async def test_topics_without_the_schemas_that_were_to_come_along_are_not_whole(
    place: BackupRepository, wants_schemas: bool
) -> None:
    await place.store.delete([METADATA + (await place.find(None)).metadata])
    options = RestoreOptions(with_metadata=False, with_needed_schemas=wants_schemas)
    assert (await restored(MemoryCluster(), place, options)).is_whole != wants_schemas


async def test_without_its_manifest_a_backup_names_the_one_before(place: BackupRepository) -> None:
    await place.store.write(path_of(NEW), b'{"format":1')
    with pytest.raises(BackupError, match=f"it is not the manifest of a backup.*--backup {OLD}$"):
        await place.find(None)
    await place.store.delete([SEGMENTS + FIRST.segment.name])
    with pytest.raises(BackupError, match="no older backup has all its objects"):
        await place.find(None)


def verified(capsys: pytest.CaptureFixture[str], place: BackupRepository) -> dict[str, object]:
    return run_command(capsys, "backup", "verify", place.address, "--format", "json", code=1).json


def test_verify_names_lost_offsets_and_the_newest_whole_backup(
    place: BackupRepository, capsys: pytest.CaptureFixture[str]
) -> None:
    segment = Path(place.address) / SEGMENTS / THIRD.segment.name
    segment.write_bytes(segment.read_bytes()[:50])
    found = verified(capsys, place)
    assert found["newest_whole"] == OLD
    lost = [{"topic": "orders", "partition": 0, "first_offset": 10, "last_offset": 14}]
    assert [one["lost"] for one in found["damaged"]] == [lost]
    (Path(place.address) / path_of(NEW)).write_bytes(b"")
    found = verified(capsys, place)
    assert (found["newest_whole"], [one["object"] for one in found["damaged"]]) == (OLD, [path_of(NEW)])
    shown = run_command(capsys, "backup", "verify", place.address, code=1).out
    assert f"damaged; the newest whole one is {OLD}" in shown


async def test_a_file_that_the_disk_has_lost_is_damage(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(_: Path) -> bytes:
        raise OSError(errno.EIO, "Input/output error")

    monkeypatch.setattr(Path, "read_bytes", fail)
    with pytest.raises(DamagedObjectError, match="segments/a: the disk cannot read it"):
        await FolderObjectStore(tmp_path).read("segments/a")


async def test_a_damaged_manifest_does_not_prevent_new_backups(place: BackupRepository) -> None:
    creation = BackupJob(MemoryCluster(), place, ByteRateLimiter(None), lambda: 0.0)  # type: ignore[arg-type]  a part of one
    await place.store.write(path_of(NEW), b"")
    former = await creation.destination._former("c")
    assert former is not None
    assert former.name == OLD
    assert creation.progress.notes[0].startswith(f"backup {NEW} cannot be read")
    await place.store.write(path_of(OLD), b"")
    with pytest.raises(BackupError, match="No other can be read"):
        await creation.destination._former("c")


@pytest.mark.parametrize("interrupted", [None, RestoreOptions(), DAMAGED], ids=["never", "plain", "skipping"])
async def test_the_lineage_covers_all_that_may_be_left_out(
    place: BackupRepository, interrupted: RestoreOptions | None
) -> None:
    cluster, found, topic_id = MemoryCluster(), await place.find(None), "a" * 32
    manifest = replace(found, topics=(replace(found.topics[0], topic_id=topic_id),))

    async def lineage_after(wishes: RestoreOptions, requests_left: int) -> str:
        cluster.requests_left = requests_left
        job = RestoreJob(cluster, place, ByteRateLimiter(None), lambda: 0.0)  # type: ignore[arg-type]  a part of one
        with suppress(ConnectionError):
            await job.run(manifest, wishes, validate_only=False)
        return str(cluster.stated["orders"]).removeprefix(topic_id)

    await flip(place, SECOND)
    if interrupted is not None:
        assert await lineage_after(interrupted, 1) == (":15/d0+15" if interrupted is DAMAGED else ":15")
    assert await lineage_after(DAMAGED, 1000) == (":15/d0+15" if interrupted is DAMAGED else ":15/d8+2")


MAY_BE_INTACT = pytest.mark.parametrize("refusal", [ArchivedObjectError, DiskReadError])


@MAY_BE_INTACT
async def test_a_backup_is_held_if_a_restore_skips_a_segment_that_may_be_intact(place, refusal):
    refuse(place, (SEGMENTS + SECOND.segment.name).__eq__, refusal)
    with pytest.raises(BackupError, match="may be intact"):
        await restored(MemoryCluster(), place)
    await restored(MemoryCluster(), place, DAMAGED, validate_only=True)
    assert (await place.held_by("restore-target"), await place.held_by("skipped")) == ([NEW], [])
    result = await restored(MemoryCluster(), place, DAMAGED)
    assert not await place.held_by("restore-target")
    assert (result.lost, [*await place.held()]) == ([LostOffsets("orders", 0, 6, 9)], [NEW])
    assert any(f"backup {NEW} is never pruned" in note for note in result.notes)


@MAY_BE_INTACT
async def test_records_without_schemas_do_not_wait_for_them(place, refusal):
    refuse(place, lambda name: name.startswith(METADATA), refusal)
    await restored(cluster := MemoryCluster(), place, RestoreOptions(topics=["orders"], with_metadata=False))
    assert (cluster.offsets("orders"), await place.held()) == ([*range(15)], {})


async def test_a_backup_is_held_before_a_restore_writes_past_what_it_skips(place):
    refuse(place, (SEGMENTS + FIRST.segment.name).__eq__, DiskReadError)
    cluster = MemoryCluster()
    cluster.requests_left = 0
    with pytest.raises(ConnectionError):
        await restored(cluster, place, replace(DAMAGED, topics=["orders"]))
    assert [*await place.held()] == [NEW]
