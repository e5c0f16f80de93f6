"""The nodes' disks in a chaos run: each can be a file system of its own, which can lose power, fill up or be damaged.

Owns the data directories and the mounts below them, and changes nothing else. All methods block, with time limits: call
them in a thread, and only one at a time for each node.
"""

import os
import random
import shutil
import sys
from collections.abc import Collection
from enum import StrEnum
from pathlib import Path
from typing import Self

from penstock.chaos.damage import Damage, Damaged, damage
from penstock.chaos.filling import FILLING, fill
from penstock.chaos.mount_register import MountRegister, sweep
from penstock.chaos.mounts import (
    UMOUNT_TIMEOUT_S,
    MountError,
    cut_power,
    make_image,
    mount_image,
    mount_tmpfs,
    unmount,
)
from penstock.chaos.shims.preload import NOTHING, Preload, Preloads

DEFAULT_BYTES = 1 << 30
"""Size of a disk. Nodes keep an eighth of it free. An ext4 image is sparse and takes only what is written to it."""
DATABASE = "data.mdb"
DATA_FILES = (f"**/{DATABASE}", "store/journal", "store/segments/*.mdb")
"""The files in which nodes keep their data (docs/operations/configuration.md). Each pattern is equally likely."""
UNCACHED_EVERY = 3
"""Every third node's direct writes reach its disk at once. The disks of the others have a cache that needs power."""
TRIAL_BYTES = 16 * 1024 * 1024


class DiskKind(StrEnum):
    """Kinds of disks."""

    PLAIN = "plain"
    """A folder."""
    TMPFS = "tmpfs"
    """A file system in memory: small, and lost when it is unmounted."""
    EXT4 = "ext4"
    """A file system in an image file. It can lose its power."""


class DiskError(Exception):
    """An operation on a disk is not possible; the message says why."""


class Disks:
    """The disks of one cluster's nodes, below a folder that nothing else uses.

    with Disks(run / "disks", DiskKind.EXT4) as disks:
        disks.prepare([1, 2, 3])
        … NodePlan(…, data_dir=str(disks.data_dir(1)), wrapper=disks.wrapper(1))

    Methods raise DiskError and MountError.
    """

    def __init__(
        self,
        folder: Path,
        kind: DiskKind = DiskKind.PLAIN,
        size_bytes: int = DEFAULT_BYTES,
        preloads: Preloads = NOTHING,
    ) -> None:
        """`preloads` are libraries for the nodes that can make fsync fail and change their clocks."""
        self.kind = kind
        self.size_bytes = size_bytes
        self._folder = folder.absolute()
        self._preloads = preloads
        self._nodes: dict[int, Preload] = {}
        self._register: MountRegister | None = None
        self._without_power: set[int] = set()  # nodes whose disk has no power
        self._lost: set[int] = set()  # nodes whose data is lost or damaged: at most one

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def prepare(self, node_ids: Collection[int]) -> None:
        """Create the disks of these nodes. Existing ones stay as they are.

        Before the first mount, mounts left behind by killed programs are removed.
        """
        self._folder.mkdir(parents=True, exist_ok=True)
        for node_id in node_ids:
            if node_id not in self._nodes:
                self.root(node_id).mkdir()
                self._nodes[node_id] = self._preloads.make(self._preload_dir(node_id))
                self._make(node_id)

    def _make(self, node_id: int) -> None:
        if self.kind is DiskKind.PLAIN:
            return
        if self._register is None:
            sweep()
            self._register = MountRegister()
        self._register.add_mount(self.root(node_id))
        if self.kind is DiskKind.TMPFS:
            mount_tmpfs(self.root(node_id), self.size_bytes)
            return
        if (disk := self._nodes[node_id].disk) is not None and node_id % UNCACHED_EVERY:
            disk.use_cache()
        make_image(self._image(node_id), self.size_bytes)
        mount_image(self._image(node_id), self.root(node_id))

    def _preload_dir(self, node_id: int) -> Path:
        return self._folder / f"preload-{node_id}"

    def _image(self, node_id: int) -> Path:
        return self._folder / f"node-{node_id}.ext4"

    def root(self, node_id: int) -> Path:
        """Return the root of the node's file system."""
        return self._folder / f"node-{node_id}"

    def data_dir(self, node_id: int) -> Path:
        """Return the node's data directory. It may not exist yet; its parent does after `prepare`."""
        return self.root(node_id) / "data"

    def wrapper(self, node_id: int) -> tuple[str, ...]:
        """Return the command prefix that loads libraries into the node's server (NodePlan.wrapper). May be empty."""
        return self.preload(node_id).wrapper

    def preload(self, node_id: int) -> Preload:
        """Return the control of the node's fsync and clock."""
        try:
            return self._nodes[node_id]
        except KeyError:
            raise DiskError(f"node {node_id} has no disk of this run") from None

    @property
    def preloads(self) -> Preloads:
        """The libraries for the nodes, and why some are missing."""
        return self._preloads

    def missing_power_loss(self) -> str | None:
        """Return why these disks cannot lose power, or None."""
        return None if self.kind is DiskKind.EXT4 else f"{self.kind} disks cannot lose power, only ext4 ones"

    def missing_fill(self) -> str | None:
        """Return why these disks cannot be filled, or None."""
        return "a plain folder shares its disk with other data" if self.kind is DiskKind.PLAIN else None

    def power_loss(self, node_ids: Collection[int]) -> list[int]:
        """Cut the power of these nodes' disks at the same moment. Return the nodes that had power before.

        Their processes keep running without a disk.
        """
        if reason := self.missing_power_loss():
            raise DiskError(reason)
        powered = [node_id for node_id in node_ids if node_id not in self._without_power]
        self._without_power.update(powered)
        cut_power([self.root(node_id) for node_id in powered])
        return powered

    def power_back(self, node_id: int, timeout_s: float = UMOUNT_TIMEOUT_S) -> None:
        """Mount the disk again as the power loss left it. Does nothing if it has power.

        The node's process must have ended. Raises MountError if the disk is still in use after the timeout.
        """
        if node_id in self._without_power:
            unmount(self.root(node_id), timeout_s)
            # Only rmdir removes the mount from other namespaces. If one kept it, the dead file system would return.
            self.root(node_id).rmdir()
            self.root(node_id).mkdir()
            mount_image(self._image(node_id), self.root(node_id))
            self._without_power.discard(node_id)

    def is_dark(self, node_id: int) -> bool:
        """Whether the disk has no power."""
        return node_id in self._without_power

    def free_bytes(self, node_id: int) -> int:
        """Return the free space of the node's file system."""
        stats = os.statvfs(self.root(node_id))
        return stats.f_bavail * stats.f_frsize

    def fill(self, node_id: int, leave_bytes: int = 0) -> int:
        """Fill the node's file system up to `leave_bytes`, rounded to a block. Return the free space left."""
        if reason := self.missing_fill():
            raise DiskError(reason)
        return fill(self.root(node_id), leave_bytes)

    def unfill(self, node_id: int) -> None:
        """Free the space again."""
        (self.root(node_id) / FILLING).unlink(missing_ok=True)

    def damage(self, node_id: int, how: Damage, rng: random.Random) -> Damaged:
        """Damage one of the node's DATA_FILES. The node must not run."""
        files_by_pattern = (sorted(self.data_dir(node_id).glob(pattern)) for pattern in DATA_FILES)
        kinds = [files for each in files_by_pattern if (files := [file for file in each if file.stat().st_size])]
        if not kinds:
            raise DiskError(f"node {node_id} has no database in {self.data_dir(node_id)}")
        try:
            damaged = damage(rng.choice(rng.choice(kinds)), how, rng)
        except OSError as error:
            raise DiskError(f"the data of node {node_id} cannot be damaged: {error}") from error
        if damaged.count == 0:
            raise DiskError(f"nothing was ever written to {damaged.path}, so there is nothing to damage")
        return damaged

    def lose(self, node_id: int) -> None:
        """Note that the node has lost its data. Raises DiskError if another node has lost its data too."""
        if other_lost := self._lost - {node_id}:
            raise DiskError(f"the disk of node {min(other_lost)} is lost already; losing a second one may lose records")
        self._lost.add(node_id)

    def regain(self, node_id: int) -> None:
        """Note that the node's disk is complete again."""
        self._lost.discard(node_id)

    def wipe(self, node_id: int) -> None:
        """Move the data away, as before `penstockd format --join`. Data that was moved away earlier is deleted."""
        away = self.root(node_id) / "away"
        if self.data_dir(node_id).exists():
            shutil.rmtree(away, ignore_errors=True)
            self.data_dir(node_id).rename(away)

    def close(self) -> None:
        """Unmount and remove all disks. The nodes must not run. Raises MountError if a disk is still in use."""
        failures: list[str] = []
        for node_id in list(self._nodes):
            try:
                self._remove(node_id)
            except MountError as error:
                failures.append(str(error))
        if failures:
            raise MountError("; ".join(failures))
        if self._register is not None:
            self._register.close()
            self._register = None

    def _remove(self, node_id: int) -> None:
        if self.kind is not DiskKind.PLAIN:
            unmount(self.root(node_id))
        shutil.rmtree(self.root(node_id))
        shutil.rmtree(self._preload_dir(node_id), ignore_errors=True)
        self._image(node_id).unlink(missing_ok=True)
        del self._nodes[node_id]


def missing(kind: DiskKind, folder: Path) -> str | None:
    """Return why disks of this kind are not possible below a folder, or None. Tries it with a tiny one."""
    if kind is not DiskKind.PLAIN and sys.platform != "linux":
        return f"{kind} disks need Linux"
    try:
        with Disks(folder / "trial", kind, TRIAL_BYTES) as trial:
            trial.prepare([0])
            if kind is DiskKind.EXT4:
                trial.power_loss([0])
                trial.power_back(0)
    except (MountError, OSError) as error:
        return f"{kind} disks are not possible here: {error}"
    return None
