"""An operator who follows passages of the manual, and types their commands at a terminal."""

import functools
import os
import pty
import shlex
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

from penstock.client import blocking
from penstock.client.local.cluster import DevCluster
from tests.cluster.remedies.pages import Passage, passage
from tests.waiting import wait_until

PATIENCE_S = 120
LIMITS = {
    "session_timeout_ms": 10_000,
    "replica_lag_max_ms": 10_000,
    "preferred_leader_delay_ms": 3_600_000,
    "offsets_topic_partitions": 2,
    "transactions_topic_partitions": 2,
}
"""A busy machine fences no node, and yet the faults show soon."""
RUNS: dict[Callable[..., None], tuple[str, ...]] = {}
"""The functions that follow passages, in the order of their files, with the beginnings of these passages."""


class Operator:
    """Somebody with a terminal, the cluster's bootstrap address, and access to the machines of its nodes."""

    def __init__(self, cluster: DevCluster) -> None:
        self.cluster = cluster
        self.reading: list[Passage] = []
        self.typed: set[str] = set()

    def type(self, beginning: str, *more: object, fill: dict[str, object] | None = None, **how: Any) -> str:
        """Type the first command that begins so, from the passages or else from the sections that they link to.

        `fill` has the values of placeholders, and `more` the words that the text around the command asks for.
        """
        shown = [command for one in self.reading for command in one.commands]
        linked = [command for one in self.reading for command in one.linked_commands]
        command = next((one for one in (*shown, *linked) if one.startswith(beginning)), None)
        assert command is not None, f"the page shows no {beginning!r}, only {shown + linked}"
        words, fill = shlex.split(command), fill or {}
        assert set(fill) <= set(words), f"{command!r} lacks some of {list(fill)}"
        self.typed.add(command)
        return self.run(shlex.join(str(word) for word in (*(fill.get(word, word) for word in words), *more)), **how)

    def run(self, line: str, *, code: int | None = 0, answer: str = "y", on: int | None = None, **variables: str) -> str:
        """Run a command, `on` a node in the folder of its `node.toml`. Return all that it prints."""
        program, *arguments = shlex.split(line)
        environment = {name: value for name, value in os.environ.items() if not name.startswith("PENSTOCK_")}
        environment |= {"PENSTOCK_BOOTSTRAP": self.cluster.bootstrap, "PENSTOCK_HOME": str(self.cluster.home / "home")}
        keyboard, terminal = pty.openpty()
        try:
            os.write(keyboard, f"{answer}\n".encode())
            done = subprocess.run(
                [Path(sys.executable).with_name(program), *arguments],
                cwd=self.cluster.home if on is None else self.cluster.node_dir(on),
                env=environment | self.cluster.client_environment | variables,
                stdin=terminal,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                text=True,
                timeout=PATIENCE_S,
                check=False,
            )
        finally:
            os.close(keyboard)
            os.close(terminal)
        print(f"$ {line}\n{done.stdout[-3_000:]}[{done.returncode}]")  # for the report of a failure
        assert code in {None, done.returncode}, f"{line}\n{done.stdout[-3_000:]}"
        return done.stdout

    def page_says(self, *phrases: str) -> None:
        """Check that the passages have these words, which the test relies on."""
        assert not [phrase for phrase in phrases if not any(phrase in one.text for one in self.reading)]

    def health_says(self, *phrases: str, options: str = "") -> str:
        """Ask for the cluster's health until it has all these words."""
        ask = functools.partial(self.run, f"penstock cluster health {options}", code=None)
        return str(wait_until(ask, lambda text: all(one in text for one in phrases), timeout_s=PATIENCE_S))

    def wait_healthy(self) -> None:
        """Wait until each node that runs says so, for one may be behind."""
        nodes = [node for node in self.cluster.plan.nodes if self.cluster.is_running(node.node_id)]
        self.cluster.wait_serving([node.node_id for node in nodes])
        for node in nodes:
            with blocking.Admin(node.client) as admin:
                wait_until(admin.health, lambda report: report.healthy, timeout_s=PATIENCE_S, every_s=0.2)

    def start(self, *node_ids: int) -> None:
        """Start nodes, and wait until they serve."""
        self.cluster.start(node_ids)
        self.cluster.wait_serving(node_ids)

    def config(self, node_id: int) -> Path:
        """Return the file with a node's configuration."""
        return self.cluster.node_dir(node_id) / "node.toml"

    def write(self, topic: str, *values: bytes) -> None:
        """Write to partition 0, and wait for the acknowledgements."""
        with blocking.Producer(self.cluster.bootstrap) as producer:
            for value in values:
                producer.send_and_wait(topic, value, partition=0)

    def read(self, topic: str, options: str = "") -> list[str]:
        """Return the values of a topic, which have no spaces."""
        return self.run(f"penstock consume {topic} --from-beginning --exit-at-end {options}").split()


def follows(*beginnings: str) -> Callable[[Callable[..., None]], Callable[..., None]]:
    """Give the function's `operator` these passages. It fails unless it types each of their commands."""

    def decorate(function: Callable[..., None]) -> Callable[..., None]:
        @functools.wraps(function)
        def run(operator: Operator, **others: Any) -> None:
            operator.reading, operator.typed = [passage(one) for one in beginnings], set()
            function(operator, **others)
            left = [command for one in operator.reading for command in one.commands if command not in operator.typed]
            assert not left, f"these commands of the page were not typed: {left}"

        RUNS[run] = beginnings
        return run

    return decorate
