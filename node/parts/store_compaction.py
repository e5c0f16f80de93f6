"""Compacting the store of one node, to return free space to the file system.

The broker asks this module whether the node may go offline, and then stops as usual. `compact_now` does the work
(storage.copying), and the node starts again. If the copy fails, the node continues with the store as it is. Damage or a
failed commit, however, ends the process, as it does everywhere.
"""

import asyncio
import logging
from collections.abc import Callable
from pathlib import Path

from penstock.node.cluster.downtime_checks import objections, single_replica_partitions
from penstock.node.parts.platform import HostPlatform, store_options
from penstock.node.parts.probe_responder import ProbeResponder
from penstock.node.process.threads import Work, in_thread
from penstock.node.settings.config import NodeConfig
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import MetadataImage
from penstock.storage import (
    CommitFailedError,
    DamagedStoreError,
    StorageError,
    Store,
    StoreFootprint,
    StoreFullError,
    check_room,
    compact,
    footprint,
)
from penstock.storage.directory import COPY, DATA_FILE

_log = logging.getLogger("penstock.node.parts.store_compaction")
REPORT_S = 10.0
"""How often the log says how far a compaction is."""


class StoreCompactionHandler:
    """The handler of requests to compact the store of a running node, on its loop."""

    def __init__(
        self,
        node_id: int,
        store: Store,
        image: Callable[[], MetadataImage],
        check_serving: Callable[[], None],
        begin: Callable[[], None],
        reserved: Callable[[], list[str]],
    ) -> None:
        """`check_serving` raises unless the node serves and is not about to stop.

        `begin` stops the node, compacts the store, and starts the node again. `reserved` returns objections if another
        node has reserved a downtime.
        """
        self._node_id = node_id
        self._store = store
        self._image = image
        self._check_serving = check_serving
        self._begin = begin
        self._reserved = reserved

    def request(self, *, validate_only: bool) -> StoreFootprint:
        """Start the compaction, or with `validate_only` just check that it is possible.

        Return the store's current sizes. Raises NOT_SERVING, NOT_ENOUGH_REPLICAS or STORE_FULL, each with the sizes
        in its metadata.
        """
        sizes = footprint(self._store.environment, self._store.segments)
        try:
            self._check(sizes)
        except PenstockError as error:
            size_metadata = {"used_bytes": str(sizes.used_bytes), "disk_bytes": str(sizes.disk_bytes)}
            raise PenstockError(error.reason, error.message, {**error.metadata, **size_metadata}) from None
        if not validate_only:
            self._warn()
            self._begin()
        return sizes

    def _check(self, sizes: StoreFootprint) -> None:
        self._check_serving()
        obstacles = [*objections(self._image(), self._node_id), *self._reserved()]
        if obstacles:
            text = f"node {self._node_id} cannot go offline now: {'; '.join(obstacles)}"
            raise PenstockError(Reason.NOT_ENOUGH_REPLICAS, text, {"node_id": str(self._node_id)})
        try:
            check_room(sizes, self._store.environment.path)
        except StoreFullError as error:
            raise PenstockError(Reason.STORE_FULL, str(error), {"free_bytes": str(sizes.free_bytes)}) from error

    def _warn(self) -> None:
        unavailable = single_replica_partitions(self._image(), self._node_id)
        if unavailable:
            names = ", ".join(unavailable[:10])
            _log.warning("%d partitions are unavailable until the store is compacted: %s", len(unavailable), names)


async def compact_now(config: NodeConfig, platform: HostPlatform, probe_responder: ProbeResponder) -> None:
    """Compact the store of a node that has just stopped. Raises DamagedStoreError, CommitFailedError; logs the rest.

    From then on `probe_responder` answers probes. The caller closes it before the node listens again.
    """

    def end() -> None:
        _log.warning("stopping while the store is compacted; the next start removes an unfinished copy")
        platform.end_orderly()

    platform.catch_signals(end)
    _log.info("compacting the store")
    await probe_responder.open("compacts its store")
    reporting = asyncio.get_running_loop().create_task(_report(config.store_dir / COPY / DATA_FILE))
    try:
        before, after = await in_thread(Work.STORE_FILES, compact_closed, config)
    except DamagedStoreError, CommitFailedError:
        raise
    except StorageError as error:
        _log.error("compacting the store failed; the store is unchanged: %s", error)
    else:
        _log.info("compacted the store from %d to %d bytes", before.disk_bytes, after.disk_bytes)
    finally:
        reporting.cancel()


async def _report(copy: Path) -> None:
    """Log how far the copy is, until cancelled."""
    loop = asyncio.get_running_loop()
    begin_s = loop.time()
    while True:
        await asyncio.sleep(REPORT_S)
        _log.info("compacting the store for %.0f s; the copy has %d bytes", loop.time() - begin_s, _size(copy))


def _size(file: Path) -> int:
    try:
        return file.stat().st_size
    except FileNotFoundError:  # it is about to be made, or has replaced the store
        return 0


def compact_closed(config: NodeConfig) -> tuple[StoreFootprint, StoreFootprint]:
    """Compact the store of a stopped node. Return its sizes before and after. Raises StorageError."""
    return compact(config.store_dir, store_options(config), node_id=config.node_id)
