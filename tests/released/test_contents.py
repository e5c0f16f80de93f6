"""Nodes of today serve all that the nodes of a release left on their disks, and restore its backup."""

import asyncio
import contextlib
import shutil
from pathlib import Path
from typing import Any

import pytest
import time_machine

from penstock.cli import run
from penstock.client import blocking
from penstock.client.consumer import seen_notes
from penstock.storage import Store
from tests.nodes import fresh_cluster, running
from tests.released import (
    celery_contents,
    clock_contents,
    contents,
    finished_contents,
    key_contents,
    letter_contents,
    mirror_contents,
    pause_contents,
    priority_contents,
    queue_contents,
    quota_contents,
    report_contents,
    restore_contents,
    revocation_contents,
    suspect_contents,
    tier_contents,
    user_contents,
)
from tests.released.left_data import CALM, NOTHING_EXPIRES, segments, unpack, unpack_backup
from tests.released.releases import (
    LATER,
    SINCE_CELERY,
    SINCE_KEYS,
    SINCE_LINEAGE,
    SINCE_MIRRORS,
    SINCE_PRIORITIES,
    SINCE_TIERS,
    read,
)
from tests.waiting import wait_until


def check(bootstrap: str, recorded: dict[str, Any]) -> None:
    found = contents.describe(bootstrap)
    assert {name: found.get(name, "missing") for name in recorded} == recorded


def check_that_keys_and_queues_go_on(bootstrap: str, *, is_restored: bool) -> None:
    key_contents.check_that_appends_go_on(bootstrap)
    pause_contents.check_that_the_jobs_come_after_the_pause(bootstrap)
    letter_contents.check_that_the_jobs_come_from_their_letters(bootstrap)
    suspect_contents.check_that_lost_deliveries_are_no_attempts(bootstrap, is_restored=is_restored)
    with blocking.Admin(bootstrap) as admin:
        restore_contents.check_that_request_ids_count(admin)


def check_that_the_tier_goes_on(cluster, admin, recorded):
    """Today's backup extends and prunes the tier, and writes only the segment that a trim has cut again."""
    location, topic = cluster.plan.tier_location, tier_contents.TOPIC
    former = {path for path in Path(location).glob("[st]*/*") if ".index." not in path.name}
    made_s = max(path.stat().st_mtime for path in Path(location).glob("backups/*"))
    with time_machine.travel(made_s + 300):  # after a day, a backup moves the records of a pack to their own segments
        assert run(("backup", "create", location, "--keep", "1", "-b", cluster.bootstrap)) == 0
    wait_until(lambda: min(tier_contents.local_starts(admin)) >= recorded[f"topic {topic} latest"][0] - 1)
    check(cluster.bootstrap, {name: found for name, found in recorded.items() if name.startswith(f"topic {topic}")})
    assert run(("backup", "verify", location)) == 0
    stored = b"".join(path.read_bytes() for path in Path(location).glob("tier/*"))
    manifests = [path for path in Path(location).glob("backups/*") if path.suffix != ".time"]  # the clock was set back
    assert (b"old 4" in stored, b"old 5" in stored, len(manifests)) == (False, True, 1)
    added = {*Path(location).glob("[st]*/*")} - former
    assert sum(path.stat().st_size for path in added) < sum(path.stat().st_size for path in former if path.exists())
    with time_machine.travel(made_s + 2 * 86_400):
        assert run(("backup", "create", location, "--keep", "1", "-b", cluster.bootstrap)) == 0
    check(cluster.bootstrap, {name: found for name, found in recorded.items() if name.startswith(f"topic {topic}")})
    assert run(("backup", "verify", location)) == 0


@pytest.mark.long
@pytest.mark.parametrize("release", LATER)
def test_each_store_opens_with_all_logs_up_to_their_ends(release: str, tmp_path: Path) -> None:
    cluster, recorded = unpack(tmp_path, release), read(release, "data.json")
    ends = [found for name, found in recorded.items() if name.endswith(" latest")]
    assert len(ends) >= 5
    for node in cluster.node_ids:
        assert segments(cluster, node) or release not in SINCE_MIRRORS
        with contextlib.closing(Store.open(cluster.data_dir(node) / "store", node_id=node)) as store:
            topics: dict[object, list[int]] = {}
            for log in sorted(store.logs(), key=lambda log: log.key.partition):
                topics.setdefault(log.key.topic_id, []).append(log.state.log_end_offset)
                assert not list(log.open_transactions())
        assert not [found for found in ends if found not in topics.values()]


@pytest.mark.long
@pytest.mark.parametrize("release", SINCE_MIRRORS)
def test_a_record_has_a_queue_and_a_mirror(release: str) -> None:
    recorded = read(release, "data.json")
    assert all(recorded[f"queue work {count} live"] for count in ("done", "leased", "put_back", "delayed", "given_up"))
    assert recorded["mirror mirrored states live"]


@pytest.mark.long
@pytest.mark.parametrize("release", LATER)
def test_everything_is_there_and_writing_goes_on(release: str, tmp_path: Path) -> None:
    cluster, recorded = unpack(tmp_path, release), read(release, "data.json")
    index_files = key_contents.index_files(cluster)
    with running(cluster), blocking.Admin(boot := cluster.bootstrap) as admin:
        check(boot, recorded)
        with blocking.Producer(boot, transactional_id="sums") as producer, producer.transaction() as transaction:
            assert transaction.send("sums", b"more", partition=0).result().offset == recorded["topic sums latest"][0]
        if release in SINCE_MIRRORS:
            queue_contents.work_off(boot, is_restored=False)
            mirror_contents.copy_more(boot)
        if release in SINCE_TIERS:  # so `check` has read the tier
            assert min(tier_contents.local_starts(admin)) > recorded["topic tiered earliest"][0]
            check_that_the_tier_goes_on(cluster, admin, recorded)
        if release in SINCE_LINEAGE:
            restore_contents.check_what_is_remembered(boot, recorded)
        if release in SINCE_CELERY:
            report_contents.check_the_report(boot)
            celery_contents.check_that_the_tasks_go_on(boot)
            seen_notes._seen.clear()  # as in a new process, since `check` has read the group's offsets
            asyncio.run(finished_contents.check_that_only_the_rest_is_processed(boot))
        if release in SINCE_PRIORITIES:
            quota_contents.check_that_growth_is_refused(admin)
            priority_contents.check_that_a_worker_gets_every_priority(boot)
            revocation_contents.check_that_only_the_revoked_task_is_left_out(boot, tmp_path)
            user_contents.check_that_the_copy_goes_on(boot)
        if release in SINCE_KEYS:
            key_contents.check_that_the_files_are_used(cluster, admin, index_files)
            check_that_keys_and_queues_go_on(boot, is_restored=False)
        admin.create_topic("again", 1, 3, contents.TOPIC_SETTINGS)
        assert admin.describe_topic("again").config == admin.describe_topic("settings").config
    shutil.rmtree(cluster.home)


@pytest.mark.timeout(900)
@pytest.mark.parametrize("release", [LATER[0], *(pytest.param(one, marks=pytest.mark.long) for one in LATER[1:])])
def test_the_backup_is_restored_whole(
    release: str, request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory, tmp_path: Path
) -> None:
    backup = str(unpack_backup(tmp_path, release))
    recorded = {name: value for name, value in read(release, "data.json").items() if contents.is_in_backup(name)}
    assert run(("backup", "verify", backup)) == 0
    with fresh_cluster(request, tmp_path_factory, **NOTHING_EXPIRES, **CALM) as cluster:
        assert run(("backup", "restore", backup, "-b", cluster.bootstrap)) == 0
        check(cluster.bootstrap, recorded)
        if release in SINCE_MIRRORS:
            queue_contents.work_off(cluster.bootstrap, is_restored=True)
        if release in SINCE_LINEAGE:
            restore_contents.check_what_is_remembered(cluster.bootstrap, read(release, "data.json"))
        if release in SINCE_CELERY:
            celery_contents.check_that_the_tasks_go_on(cluster.bootstrap)
        if release in SINCE_PRIORITIES:
            with blocking.Admin(cluster.bootstrap) as admin:
                quota_contents.check_that_growth_is_refused(admin)
            priority_contents.check_that_a_worker_gets_every_priority(cluster.bootstrap)
            revocation_contents.check_that_only_the_revoked_task_is_left_out(cluster.bootstrap, tmp_path)
            clock_contents.check_the_true_time(unpack_backup(tmp_path, release, "misdated"))
        if release in SINCE_KEYS:
            check_that_keys_and_queues_go_on(cluster.bootstrap, is_restored=True)
            with blocking.Admin(cluster.bootstrap) as admin:
                restore_contents.check_that_the_pause_is_prolonged(admin, read(release, "data.json"))
