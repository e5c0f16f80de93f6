"""The topics with `key_index` in a release's cluster, and the files of their indexes (see contents.py)."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from penstock.client import InvalidRequestError, KeyChangedError, KeyInOtherPartitionError, blocking
from penstock.client.local.cluster import DevCluster
from penstock.protocol.keys import partition_of
from tests.released import tier_contents
from tests.released.calls import WAIT_S
from tests.waiting import wait_until

EVENTS, TABLE, PARTITIONS = "accounts", "balances", 2
KEYS = [b"%d" % number for number in range(tier_contents.OLD_RECORDS)]
"""The tiered topic has these too."""
CHANGED, DELETED, STRAY = KEYS[0], KEYS[1], b"stray"
STRAY_PARTITION = 1 - partition_of(STRAY, PARTITIONS)
ROUNDS = 3
REQUEST_ID = "the-last-append"
SAVED_AFTER_S = 60
"""A node writes a small index to a file when it has this age."""


def fill(bootstrap: str) -> None:
    """Leave histories with a tombstone, an aborted record and a key in another partition, a table, and a tier."""
    with blocking.Admin(bootstrap) as admin:
        admin.create_topic(EVENTS, PARTITIONS, 3, {"key_index": True})
        admin.create_topic(TABLE, 1, 3, {"key_index": True, "cleanup_policy": "compact"})
        admin.alter_topic(tier_contents.TOPIC, {"key_index": True})
    with blocking.Producer(bootstrap) as producer:
        for topic in (EVENTS, TABLE):
            for number in range(ROUNDS):
                for key in KEYS:
                    producer.send(topic, b"%b-%d" % (key, number), key=key, headers=[("round", b"%d" % number)])
            producer.send(topic, None, key=DELETED)
        producer.send(EVENTS, b"elsewhere", key=STRAY, partition=STRAY_PARTITION)
    with blocking.Producer(bootstrap, transactional_id=EVENTS) as producer, producer.transaction() as transaction:
        transaction.send(EVENTS, b"aborted", key=CHANGED).result()
        transaction.abort()


def append_behind_the_files(cluster: DevCluster) -> None:
    """Wait until each replica has its index in a file. Then append what a node must index again when it starts."""
    indexes = len(cluster.node_ids) * (PARTITIONS + 2)
    wait_until(
        lambda: len({file.parent for file in index_files(cluster)}) == indexes,
        what="each index of keys has a file",
        timeout_s=SAVED_AFTER_S + WAIT_S,
    )
    with blocking.KeyedTopic(cluster.bootstrap, EVENTS) as events:
        *_, latest = events.history(CHANGED)
        events.append(CHANGED, [b"appended"], expected_offset=latest.offset, request_id=REQUEST_ID)


def index_files(cluster: DevCluster) -> set[Path]:
    """Return the complete files of the indexes on all nodes."""
    folders = (cluster.data_dir(node_id) / "store" / "keys" for node_id in cluster.node_ids)
    return {file for folder in folders for file in folder.glob("*/*") if file.suffix != ".tmp"}


def describe(bootstrap: str, admin: blocking.Admin) -> Iterator[tuple[str, Any]]:
    """Give what each index finds, as offsets and values. Compaction may shorten a history at any time."""
    for topic in (each for each in admin.list_topics() if each.config.key_index):
        with blocking.KeyedTopic(bootstrap, topic.name, timeout_ms=WAIT_S * 1000) as keyed:
            yield f"keys of {topic.name}", " ".join(map(_text, keyed.get_many(KEYS)))
            for key in () if topic.name == TABLE else (CHANGED, DELETED, KEYS[-1]):
                yield f"keys of {topic.name} history {key.decode()}", " ".join(map(_text, keyed.history(key)))


def _text(record: Any) -> str:
    return "absent" if record is None else f"{record.partition}/{record.offset}={record.value!r}"


def check_that_the_files_are_used(cluster: DevCluster, admin: blocking.Admin, recorded: set[Path]) -> None:
    """Call it after reads by key. A node deletes a file that it cannot use, and merges none with so few new records.

    One of format 1 is made again if it has an offset without a key, such as the marker of the aborted transaction.
    """
    topic_id = admin.describe_topic(EVENTS).topic_id.hex()
    files = {file for file in recorded if file.parent.name.startswith(topic_id)}
    assert len({file.parent for file in files}) == len(cluster.node_ids) * PARTITIONS
    with_marker = {file for file in files if file.parent.name.endswith(f"-{partition_of(CHANGED, PARTITIONS)}")}
    assert len({file.parent for file in with_marker}) == len(cluster.node_ids)
    assert files - with_marker <= index_files(cluster)


def check_that_appends_go_on(bootstrap: str) -> None:
    """The last append is not made twice, a stale one is refused, and a deleted key is absent."""
    with blocking.KeyedTopic(bootstrap, EVENTS, timeout_ms=WAIT_S * 1000) as events:
        *_, former, latest = events.history(CHANGED)
        (repeated,) = events.append(CHANGED, [b"appended"], expected_offset=former.offset, request_id=REQUEST_ID)
        assert (repeated.offset, repeated.duplicate) == (latest.offset, True)
        with pytest.raises(KeyChangedError) as conflict:
            events.append(CHANGED, [b"stale"], expected_offset=former.offset)
        assert conflict.value.offset == latest.offset
        assert [record.partition for record in events.history(STRAY)] == [STRAY_PARTITION]
        with pytest.raises(KeyInOtherPartitionError):
            events.append(STRAY, [b"at home"], expected_offset=None)
        for key, offset in ((CHANGED, latest.offset), (DELETED, None)):
            (delivery,) = events.append(key, [b"next"], expected_offset=offset)
            assert _text(events.get(key)) == f"{delivery.partition}/{delivery.offset}=b'next'"
    with blocking.Admin(bootstrap) as admin, pytest.raises(InvalidRequestError, match="key_index"):
        admin.add_partitions(EVENTS, PARTITIONS + 1)
