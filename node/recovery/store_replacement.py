"""Replaces either the store (the partitions' data) or the Raft journal of a stopped node with an empty one.

Invariants: the former store is never deleted. A crash leaves the former store, no store, or the new one in place, and
the replacement can be repeated in each case. The new store has a new id, so the node is removed from all ISRs and ELRs
(rule 27 of docs/internals/replication-rules.md).
"""

import contextlib
import fcntl
import itertools
from pathlib import Path
from typing import NamedTuple

from penstock.node.parts.platform import store_options
from penstock.node.recovery.stored_metadata import read_metadata
from penstock.node.settings.config import ConfigError, NodeConfig
from penstock.raft.cluster import OUTDATED_FILE
from penstock.raft.errors import JournalError
from penstock.raft.journal import RaftJournal
from penstock.raft.metadata.image import MetadataImage
from penstock.storage import StorageError, Store, StoreLockedError
from penstock.storage.directory import LOCK_FILE
from penstock.storage.segment_files import sync_directory


class StoreReplacement(NamedTuple):
    """What `replace_store` has done."""

    store_id: bytes
    former: Path | None
    """Where the former store is now, or None if there was none."""
    only_here: list[str]
    """The partitions that no other node can lead."""


def replace_store(config: NodeConfig) -> StoreReplacement:
    """Move the store aside and format a new one. Raises JournalError, StorageError, OSError."""
    journal = RaftJournal.open(config.raft_dir, config.node_id)  # its lock keeps the node from starting
    try:
        only_here = led_only_by(read_metadata(journal), config.node_id)
        directory = config.store_dir.resolve()  # keeps a symlink to another disk intact
        moved_to = _move_aside(directory)
        identity = Store.format(directory, cluster_id=journal.identity.cluster_id, node_id=config.node_id)
    finally:
        journal.abandon()
    return StoreReplacement(identity.store_id, moved_to, only_here)


def replace_journal(config: NodeConfig) -> Path | None:
    """Move the Raft journal aside and format an empty one, with which the node joins an existing cluster.

    Return where the former journal is now. The store keeps its id, so the node stays in its ISRs.
    """
    with contextlib.closing(Store.open(config.store_dir, store_options(config), node_id=config.node_id)) as store:
        _check_same_store(config, store.identity.store_id)
        moved_to = _move_aside(directory := config.raft_dir.resolve())
        (config.data_dir / OUTDATED_FILE).unlink(missing_ok=True)
        RaftJournal.format(directory, store.identity.cluster_id, config.node_id, founding=False)
    return moved_to


def _check_same_store(config: NodeConfig, store_id: bytes) -> None:
    """Raise ConfigError if the store was replaced since the node last registered.

    After `recover-cluster`, the recovered node counts on this store's records. Electing its empty logs would drop them.
    """
    with contextlib.suppress(JournalError):  # a journal that cannot be read says nothing
        journal = RaftJournal.open(config.raft_dir, config.node_id)
        try:
            node = read_metadata(journal).nodes.get(config.node_id)
        finally:
            journal.abandon()
        if node is not None and node.store_id != store_id:
            raise ConfigError(
                f"the store of node {config.node_id} was replaced, so the node counts as lost. Stop the recovered "
                f"node, repeat its recover-cluster with --lost {config.node_id} too, and format this one with --join"
            )


def led_only_by(image: MetadataImage, node_id: int) -> list[str]:
    """Return the partitions in which no other replica is in sync or eligible, as `topic/index`."""
    return [
        f"{topic.name}/{info.partition}"
        for topic in sorted(image.topics.values(), key=lambda topic: topic.name)
        for info in topic.partitions
        if {*info.isr, *info.elr} == {node_id}
    ]


def _move_aside(directory: Path) -> Path | None:
    if not directory.is_dir() or not any(directory.iterdir()):
        return None
    if directory.is_mount():
        raise StorageError(f"{directory} is a mount point: move its files away, or mount an empty disk, and try again")
    names = (directory.with_name(f"{directory.name}.replaced-{number}") for number in itertools.count(1))
    with (directory / LOCK_FILE).open("ab") as lock:  # a node that starts, or compacts its store, holds only this one
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError as error:
            raise StoreLockedError(f"{directory} is in use by another process; stop that one first") from error
        moved_to = directory.rename(next(name for name in names if not name.exists()))
    sync_directory(directory.parent)
    return moved_to
