"""The interface to a cluster under test.

`chaos.local` starts its own cluster; `chaos.external` controls an existing one by the commands of a file. All methods
that take time are coroutines: implementations run blocking calls in threads. Node ids are those of penstockd.
"""

from enum import StrEnum
from pathlib import Path
from typing import Protocol


class ClusterError(Exception):
    """An action on the cluster failed or is not possible; the message says why."""


class Action(StrEnum):
    """Actions on a node."""

    KILL = "kill"
    """Kill the process, like kill -9. Returns when it has ended."""
    START = "start"
    """Start a stopped node. Returns when the process exists, not when the node is ready."""
    STOP = "stop"
    """Stop in good order (SIGTERM); the node hands over its leaderships. Returns when the process has ended."""
    PAUSE = "pause"
    """Freeze the process (SIGSTOP)."""
    RESUME = "resume"
    """Continue a frozen process (SIGCONT)."""
    REPLACE = "replace"
    """Stop the node, delete its data and run `penstockd format --join`. Does not start the node again."""
    MOVE = "move"
    """Give a stopped node another peer address, in the configuration files of all nodes or behind its name."""
    POWER_OFF = "power_off"
    """Switch the node's machine off: no connection is closed, and no packet answered. Returns when the node is gone."""
    POWER_ON = "power_on"
    """Switch the machine on. Does not start the node again."""


class Cluster(Protocol):
    """The nodes of a cluster under test, and the actions on them."""

    @property
    def node_ids(self) -> tuple[int, ...]:
        """All nodes, voters first, including nodes that are added later."""
        ...

    @property
    def voters(self) -> tuple[int, ...]:
        """The nodes that are voters."""
        ...

    @property
    def bootstrap(self) -> str:
        """The nodes' real client addresses, comma separated. Only for observers: workloads go through proxies."""
        ...

    def client_address(self, node_id: int) -> str:
        """Return a node's real client address, without a proxy."""
        ...

    def peer_address(self, node_id: int) -> str | None:
        """Return a node's real peer address, without a proxy; None if it is not known."""
        ...

    def missing(self, action: Action) -> str | None:
        """Return why an action is not possible here; None if it is."""
        ...

    async def do(self, action: Action, node_id: int) -> None:
        """Perform the action. Raises ClusterError."""
        ...

    async def is_running(self, node_id: int) -> bool:
        """Whether the node's process is running."""
        ...

    def data_dir(self, node_id: int) -> Path | None:
        """Return the node's data directory, or None if this program cannot access it."""
        ...

    def log_path(self, node_id: int) -> Path | None:
        """Return the node's log file, or None if this program cannot read it."""
        ...
