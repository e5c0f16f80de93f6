"""The store of one node: formatting it, and opening it with a recovery."""

from collections.abc import Callable
from pathlib import Path

import lmdb

from penstock.storage import layout
from penstock.storage.blocks import FIRST_SEGMENT
from penstock.storage.checkpoints import Checkpoints
from penstock.storage.directory import format_directory
from penstock.storage.env import Environment, StoreOptions
from penstock.storage.errors import DamagedStoreError
from penstock.storage.recovery import check_files, replay
from penstock.storage.store_state import StoreState
from penstock.storage.types import StoreIdentity


class Store(StoreState):
    """An open store. Any thread may read its logs. Everything else belongs to the thread that commits."""

    def __init__(self, environment: Environment, identity: StoreIdentity) -> None:
        super().__init__(environment, identity)
        self._recover()

    def _recover(self) -> None:
        try:
            cursor, included = self._load()
        except lmdb.Error as error:
            raise layout.damaged(str(error)) from error
        unnamed = check_files(self)
        self.checkpoints = Checkpoints(self, max([FIRST_SEGMENT - 1, *self.segments.files(), *unnamed]) + 1)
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
    ) -> "Store":
        """Open a store. If `cluster_id` or `node_id` is given, the store must belong to it.

        Raises NotFormattedError, StoreLockedError, NewerFormatError, OlderFormatError, ForeignStoreError,
        DamagedStoreError. A store of an older format is migrated.
        """
        environment = Environment(path, options or StoreOptions(), cluster_id, node_id)
        try:
            return cls(environment, environment.identity)
        except BaseException:
            environment.close()
            raise

    def close(self) -> None:
        """Close the environment. No log may be used afterwards."""
        self.environment.close()

    def on_damage(self, callback: Callable[[DamagedStoreError], None]) -> None:
        """Call `callback` if a read of a log finds damage, on the thread that reads. The process must end then."""
        self.environment.on_damage = callback
