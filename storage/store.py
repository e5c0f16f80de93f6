"""`Store` holds all partition logs of one node. This module formats it, opens it, and recovers it after a crash."""

from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path

import lmdb

from penstock.storage import layout
from penstock.storage.blocks import FIRST_SEGMENT, INLINE
from penstock.storage.checkpoints import Checkpointer
from penstock.storage.conversion import convert
from penstock.storage.directory import format_directory
from penstock.storage.env import StoreEnvironment, StoreOptions
from penstock.storage.errors import DamagedBlockError, DamagedStoreError
from penstock.storage.journal import JournalCursor
from penstock.storage.journal_records import decode_journal_group
from penstock.storage.log import Log
from penstock.storage.rows import unreadable
from penstock.storage.state_transaction import StateStoreTransaction
from penstock.storage.store_state import InMemoryStoreState
from penstock.storage.types import StoreIdentity
from penstock.storage.write_group import WriteGroup

# ---- recovery
#
# A start reads the state store (the LMDB database with the index and each log's state), checks the files, and replays
# the write-ahead journal into the memtables, which keep each log's latest batches in memory.
#
# Recovery changes no data that is still needed, so it can be interrupted and repeated at any point.


def check_files(store: InMemoryStoreState) -> list[int]:
    """Report the files that the state store names and that are missing or too short. Return the other segments.

    Raises DamagedStoreError.
    """
    lengths = store.environment.segments.lengths()
    for (data, segment), row in store.segments.rows.items():
        is_there = segment == INLINE or lengths.pop(segment, -1) >= row.file_bytes
        if not is_there and data in store.locals:
            key = store.rows()[store.locals[data]].key
            store.environment.report_damage(DamagedBlockError(key, 0, 0, segment, "the file is missing or cut short"))
    return sorted(lengths)


def replay(store: InMemoryStoreState, cursor: JournalCursor, included: Mapping[int, int]) -> None:
    """Fill the memtables from the journal. `included`: by local id, the last group that the log's stored row includes.

    Raises DamagedStoreError.
    """
    logs = {log.local: log for log in store.logs()}

    def log_of(number: int, local: int) -> Log | None:
        return logs[local] if number > included.get(local, number) else None

    for number, body in store.journal.recover(cursor, store.environment.noted_synced()):
        with StateStoreTransaction(store) as state:
            group = WriteGroup(store, state)
            outcomes = group.perform_all(list(decode_journal_group(body, partial(log_of, number))))
        for outcome in outcomes:
            if outcome.error is not None:
                raise layout.damaged(f"group {number} of the journal does not fit the state store: {outcome.error}")
        group.publish(number)
    store.environment.note_synced(store.journal.synced)


# ---- the store


class Store(InMemoryStoreState):
    """An open store. Any thread may read its logs. Everything else belongs to the thread that commits."""

    def __init__(self, environment: StoreEnvironment, identity: StoreIdentity) -> None:
        super().__init__(environment, identity)
        self._recover()

    def _recover(self) -> None:
        try:
            cursor, included = self._load()
        except lmdb.Error as error:
            raise unreadable(f"{self.environment.path} cannot be read", error) from error
        unnamed = check_files(self)
        self.checkpoints = Checkpointer(self, max([FIRST_SEGMENT - 1, *self.segments.files(), *unnamed]) + 1)
        replay(self, cursor, included)
        self.segments.unnamed += [(0, segment) for segment in unnamed]

    @classmethod
    def format(cls, path: Path, *, cluster_id: str, node_id: int) -> StoreIdentity:
        """Create a new, empty store. Raises StorageError if the directory is not empty."""
        return format_directory(path, cluster_id, node_id)

    @classmethod
    def open(
        cls,
        path: Path,
        options: StoreOptions | None = None,
        *,
        cluster_id: str | None = None,
        node_id: int | None = None,
    ) -> Store:
        """Open a store. If `cluster_id` or `node_id` is given, the store must belong to it.

        Raises NotFormattedError, StoreLockedError, NewerFormatError, OlderFormatError, ForeignStoreError,
        DamagedStoreError. A store of an older version is converted first, which may raise StoreFullError.
        """
        options = options or StoreOptions()
        convert(path, options, cluster_id, node_id)
        environment = StoreEnvironment(path, options, cluster_id, node_id)
        try:
            return cls(environment, environment.identity)
        except BaseException:
            environment.close()
            raise

    def close(self) -> None:
        """Close the environment. No log may be used afterwards."""
        self.environment.close()

    def on_damage(self, callback: Callable[[DamagedStoreError], None]) -> None:
        """Call `callback` for damage, on the thread that finds it, and now for what was found since the store opened.

        The process must end then, unless it is a DamagedBlockError.
        """
        self.environment.on_damage = callback
        while self.environment.early_damage:
            callback(self.environment.early_damage.pop())
