"""`create --take-over` holds the last state of each former cluster, although the store fails to show it just then."""

from dataclasses import replace

import pytest

from penstock.backup.create.backup_job import BackupJob
from penstock.backup.formats.backup_format import encode_manifest, path_of
from penstock.backup.locations.repository import BackupRepository
from penstock.backup.rate_limiter import ByteRateLimiter
from tests.backup.create.test_pruning_safety import NAMES, now_ms, pruned, shortened, whole_backups
from tests.backup.tiered_partitions.world import REFUSALS, UUID, World, refuse
from tests.backup.world import cut_of, write_backup

pytestmark = pytest.mark.long

ORDERS, LEDGER = "aa", "bb"
HISTORIES = {
    "two clusters": [("first", ORDERS, ()), ("first", ORDERS, ()), ("second", LEDGER, ())],
    "an omitted topic": [("first", ORDERS, ()), ("first", ORDERS, ()), ("first", LEDGER, (ORDERS,))],
}
"""The cluster, the topic and the omitted topics of each backup. The second one is the last with its topic."""


async def location_with(folder, history, *, has_tiers):
    location = BackupRepository(str(folder))
    for at, (cluster, topic_id, omitted) in enumerate(history):
        manifest = await write_backup(location, NAMES[at], {topic_id: [[cut_of(at + 1)]]})
        topics = (replace(manifest.topics[0], topic_id=topic_id),)
        manifest = replace(manifest, topics=topics, clusters=(cluster,), omitted=omitted, earlier=tuple(NAMES[:at]))
        await location.store.write(path_of(manifest.name), encode_manifest(manifest))
    if has_tiers:
        await location.claim(history[-1][0])
    return location


async def take_over(location):
    """Make the first backup of a cluster without topics."""
    destination = BackupJob(World(location.address), location, ByteRateLimiter(None), float).destination
    await destination.open("c", (), takes_over=True)
    empty = replace(destination.former, created_ms=now_ms(), topics=(), clusters=(UUID,), omitted=())
    manifest = destination.placed(empty)
    await location.store.write(path_of(manifest.name), encode_manifest(manifest))


@pytest.mark.parametrize("history", HISTORIES.values(), ids=HISTORIES)
@pytest.mark.parametrize(("refusal", "has_tiers"), [("denied", True), ("archived", False), ("EIO", False)])
async def test_a_last_backup_that_cannot_be_read_just_then_is_held(tmp_path, history, refusal, has_tiers):
    location = await location_with(tmp_path, history, has_tiers=has_tiers)
    end = refuse(location, path_of(NAMES[1]).__eq__, REFUSALS[refusal])
    await take_over(location)
    end()
    await pruned(location, 1)
    assert {*NAMES[1:3]} <= {*await whole_backups(tmp_path)}


@pytest.mark.parametrize("history", HISTORIES.values(), ids=HISTORIES)
async def test_a_last_backup_that_is_not_listed_just_then_is_held(tmp_path, history):
    location = await location_with(tmp_path, history, has_tiers=False)
    shortened(location, lambda _: True, path_of(NAMES[1]).__eq__)
    await take_over(location)
    await pruned(BackupRepository(str(tmp_path)), 1)
    assert (await whole_backups(tmp_path))[:-1] == NAMES[1:3]


async def test_the_last_whole_backup_is_held_if_the_manifest_after_it_is_torn(tmp_path):
    location = await location_with(tmp_path, [("first", ORDERS, ())] * 3, has_tiers=True)
    await location.store.write(path_of(NAMES[2]), b'{"format"')
    await take_over(location)
    await location.store.delete([path_of(NAMES[2])])  # as pruning advises
    await pruned(location, 1)
    assert (await whole_backups(tmp_path))[:-1] == NAMES[1:2]
