"""What a node needs from its machine: disk, consensus and its thread, network, randomness, and ending the process.

The simulator replaces this one class and runs everything else of a node as it is (tests/simulation). The clocks are
functions in `process.clock`.
"""

import asyncio
import contextlib
import logging
import os
import random
import secrets
import signal
import uuid
from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Protocol

import grpc

from penstock._build import commit
from penstock.backup.locations.object_store import ObjectStore, open_store
from penstock.node.cluster.peers import channel_to, consensus_channel, refuses
from penstock.node.partitions.cleanup.log_compactor import CompactionPlanner, CompactionProcess
from penstock.node.partitions.scrub import findings
from penstock.node.process.clean_stop import CleanShutdownFile
from penstock.node.process.threads import Work, in_thread
from penstock.node.process.usage import open_files
from penstock.node.schemas.checker import SchemaChecker, SchemaCheckerProcess
from penstock.node.services.rpc.server import new_server
from penstock.node.settings.config import Endpoint, NodeConfig
from penstock.protocol.http2.library import MissingLibraryError, load_nghttp2
from penstock.protocol.keepalive import ChannelOptions
from penstock.raft.cluster import RaftConfig, RaftNode, ReplicatedStateMachine
from penstock.storage import Committer, Outcome, Store, StoreOptions, Write, Writer
from penstock.storage.durations import DurationHistogram, SlowCommitStats
from penstock.storage.keys.folder import KEYS, KeyFolder
from penstock.storage.keys.policy import IndexLimits

_log = logging.getLogger(__name__)

FATAL_EXIT_CODE = 70


class StoreWriterInterface(Protocol):
    """What a node needs from its writer."""

    commits: DurationHistogram
    """How long commits take. Only metrics need it."""

    def slow_commits(self) -> SlowCommitStats:
        """Return the statistics by which a slow disk is detected."""
        ...

    def start(self) -> None:
        """Start to write."""
        ...

    def submit(self, write: Write) -> None:
        """Queue a write. Never blocks."""
        ...

    def stop(self) -> bool:
        """Write what is queued and stop. Return whether everything is durable."""
        ...


class HostPlatform:
    """The real machine."""

    index_limits = IndexLimits()
    _is_grpc_on_loop = False

    def __init__(self) -> None:
        self.rng = random.Random()  # noqa: S311  jitter, not secrets
        self.secret_rng: random.Random = random.SystemRandom()
        """The generator for values that must not be guessed or repeated: topic ids, request ids."""

    def unique_bytes(self) -> bytes:
        """Return 16 bytes that are unique."""
        return secrets.token_bytes(16)

    def unique_name(self) -> str:
        """Return a text that is unique."""
        return str(uuid.uuid4())

    async def in_thread[Result](self, work: Callable[[], Result]) -> Result:
        """Do what would block the event loop."""
        return await in_thread(Work.STORE_FILES, work)

    # ---- disk

    def open_store(self, config: NodeConfig) -> tuple[Store, Committer]:
        """Open the formatted store of this node. Raises StorageError."""
        store = Store.open(config.store_dir, store_options(config), node_id=config.node_id)
        return store, Committer(store)

    def clean_mark(self, config: NodeConfig, durability: str, start_ids: tuple[bytes, ...]) -> CleanShutdownFile:
        """Return the marker file that tells whether the node's previous runs ended with a clean shutdown."""
        return CleanShutdownFile(config.data_dir, durability, start_ids)

    def writer(
        self,
        committer: Committer,
        on_commit: Callable[[Sequence[Outcome]], None],
        on_fatal: Callable[[BaseException], None],
        sync_interval_ms: int,
        slow_s: float,
    ) -> StoreWriterInterface:
        """Return a writer that calls back on the running event loop. It is not started yet."""
        loop = asyncio.get_running_loop()
        return Writer(
            committer,
            lambda outcomes: _hop(loop, on_commit, outcomes),
            lambda error: _hop(loop, on_fatal, error),
            sync_interval_ms,
            slow_s,
        )

    def open_location(self, address: str) -> ObjectStore:
        """Return the object store (bucket or folder) of tiered storage. It does not connect yet. Raises BackupError."""
        return open_store(address)

    def compaction_planner(self, config: NodeConfig) -> CompactionPlanner:
        """Return the planner of compactions. The caller closes it."""
        return CompactionProcess(config.store_dir)

    def key_folder(self, config: NodeConfig) -> KeyFolder:
        """Return the folder of the indexes of keys."""
        return KeyFolder(config.store_dir / KEYS)

    def scrub_file(self, config: NodeConfig) -> Path | None:
        """Return the file for the scrubber's findings, or None if the scrubber does not run."""
        return config.data_dir / findings.FILE

    def token_uses_file(self, config: NodeConfig) -> Path | None:
        """Return the file that says when tokens were used, or None if that is not kept across restarts."""
        return config.data_dir / "token-uses"

    def schema_checker(self) -> SchemaChecker:
        """Return the checker that parses clients' schemas. The caller closes it."""
        return SchemaCheckerProcess()

    # ---- consensus

    def consensus(self, config: RaftConfig, machine: ReplicatedStateMachine) -> RaftNode:
        """Return this node's member of the Raft cluster. It is not started yet."""
        return RaftNode(replace(config, open_channel=consensus_channel) if self._is_grpc_on_loop else config, machine)

    # ---- network

    def choose_grpc(self, library: str) -> None:
        """Choose the gRPC of `server`, `channel` and `consensus`, by the setting `grpc_library`, and log it."""
        self._is_grpc_on_loop = library != "grpcio"
        if not self._is_grpc_on_loop:
            _log.info("gRPC runs on grpcio %s, as grpc_library says", grpc.__version__)
            return
        try:
            _log.info("gRPC runs on the event loop, with nghttp2 %s", load_nghttp2())
        except MissingLibraryError as error:
            _log.info("gRPC runs on the event loop, with h2, which is slower, for lack of nghttp2: %s", error)
            logging.getLogger("hpack").setLevel(logging.INFO)  # at `debug` it logs each header, and so each token

    def server(
        self, interceptors: Sequence[grpc.aio.ServerInterceptor] = (), overrides: ChannelOptions = ()
    ) -> grpc.aio.Server:
        """Return a gRPC server that does not listen yet. `overrides`: options in which it differs from others."""
        return new_server(interceptors, overrides, on_loop=self._is_grpc_on_loop)

    def channel(
        self, endpoint: Endpoint, credentials: grpc.ChannelCredentials | None = None, overrides: ChannelOptions = ()
    ) -> grpc.aio.Channel:
        """Open a channel to another node's peer listener, with TLS if there are credentials. The caller closes it."""
        return channel_to(endpoint, credentials, overrides, on_loop=self._is_grpc_on_loop)

    async def refuses(self, endpoint: Endpoint | None) -> bool:
        """Whether the address refuses connections right now."""
        return await refuses(endpoint)

    # ---- the process

    def commit(self) -> str:
        """Return the git commit of the running code, or an empty string if it is not known."""
        return commit()

    def open_files(self) -> tuple[int, int]:
        """Return the number of open files and connections, and the limit. 0 means unknown."""
        return open_files()

    def catch_signals(self, stop: Callable[[], None]) -> None:
        """Call `stop` on SIGTERM and SIGINT, instead of any function that was set before. Only log SIGHUP."""
        loop = asyncio.get_running_loop()
        for number in (signal.SIGTERM, signal.SIGINT):
            loop.add_signal_handler(number, stop)
        loop.add_signal_handler(signal.SIGHUP, _note_hangup)

    def end_orderly(self) -> None:
        """End the process now with exit code 0. Called when nothing is in progress that needs an orderly stop."""
        logging.shutdown()
        os._exit(0)

    def end_process(self) -> None:
        """End the process now with FATAL_EXIT_CODE, without any clean-up."""
        logging.shutdown()
        os._exit(FATAL_EXIT_CODE)


def store_options(config: NodeConfig) -> StoreOptions:
    """Return the store's options according to the configuration."""
    limits = config.limits
    return StoreOptions(
        durability=config.durability,
        map_bytes=limits.store_map_bytes,
        limit_bytes=limits.store_bytes,
        reserve_bytes=limits.store_reserve_bytes,
        ballast_bytes=limits.store_ballast_bytes,
        nearly_full_share=limits.store_watermark_percent / 100,
        journal_bytes=limits.store_journal_bytes,
    )


def _hop(loop: asyncio.AbstractEventLoop, function: Callable[..., None], argument: object) -> None:
    """Call a function on the loop from another thread. Does nothing if the loop has ended."""
    with contextlib.suppress(RuntimeError):
        loop.call_soon_threadsafe(function, argument)


def _note_hangup() -> None:
    _log.warning("SIGHUP is ignored: the node reads new certificates by itself, and its settings at a restart")
