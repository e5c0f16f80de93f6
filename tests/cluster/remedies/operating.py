"""An operator who follows passages of the manual, and types their commands at a terminal."""

import functools
import json
import os
import pty
import re
import shlex
import shutil
import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from penstock.client import blocking
from penstock.client.local.cluster import PENSTOCKD, DevCluster
from tests import forks
from tests.cluster.remedies.pages import Passage, passage
from tests.nodes import running
from tests.waiting import wait_until

PATIENCE_S = 120
MODULES = {"penstock": "penstock", "penstockd": PENSTOCKD[-1]}
LIMITS = {
    "session_timeout_ms": 10_000,
    "replica_lag_max_ms": 10_000,
    "preferred_leader_delay_ms": 3_600_000,
    "offsets_topic_partitions": 2,
    "transactions_topic_partitions": 2,
}
"""A busy machine fences no node, and yet the faults show soon."""
UNHEALTHY = 10
"""The exit code of `penstock cluster health`, and of a `restart-check` that says no."""
KEPT = ["one", "two"]
FOLLOWED: set[str] = set()
"""The beginnings of the passages that the imported tests follow."""


class Operator:
    """Somebody with a terminal, the cluster's bootstrap address, and access to the machines of its nodes."""

    def __init__(self, cluster: DevCluster) -> None:
        self.cluster = cluster
        self.reading: list[Passage] = []
        self.typed: set[str] = set()
        self.kept: list[str] = []
        self.exit_code = 0
        """That of the last command."""

    def type(self, beginning: str, *more: object, fill: dict[str, object] | None = None, **how: Any) -> str:
        """Type the first command that begins so, from the passages or else from the sections that they link to.

        A `$` at the end of `beginning` stands for the end of the command. A redirection is left out.
        `fill` has the values of placeholders, and `more` the words that the text around the command asks for.
        """
        shown = [command for one in self.reading for command in one.commands]
        linked = [command for one in self.reading for command in one.linked_commands]
        command = next((one for one in (*shown, *linked) if f"{one}$".startswith(beginning)), None)
        assert command is not None, f"the page shows no {beginning!r}, only {shown + linked}"
        words, fill = shlex.split(command.partition(" > ")[0]), fill or {}
        assert set(fill) <= set(words), f"{command!r} lacks some of {list(fill)}"
        self.typed.add(command)
        return self.run(shlex.join(str(word) for word in (*(fill.get(word, word) for word in words), *more)), **how)

    def run(
        self, line: str, *, code: int | None = 0, answer: str = "y", on: int | None = None, **variables: str
    ) -> str:
        """Run a command, `on` a node in the folder of its `node.toml`. Return all that it prints."""
        program, *arguments = shlex.split(line)
        environment = {name: value for name, value in os.environ.items() if not name.startswith("PENSTOCK_")}
        environment |= {"PENSTOCK_BOOTSTRAP": self.cluster.bootstrap, "PENSTOCK_HOME": str(self.cluster.home / "home")}
        keyboard, terminal = pty.openpty()
        try:
            os.write(keyboard, f"{answer}\n".encode())
            done = subprocess.run(
                [*forks.program(MODULES[program]), *arguments],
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
        self.exit_code = done.returncode
        assert code in {None, done.returncode}, f"{line}\n{done.stdout[-3_000:]}"
        return done.stdout

    def page_says(self, *phrases: str) -> None:
        """Check that the passages have these words, which the test relies on."""
        assert not [phrase for phrase in phrases if not any(phrase in one.text for one in self.reading)]

    def health_says(self, *phrases: str, options: str = "", code: int | None = None) -> str:
        """Ask for the cluster's health until it has all these words, and this exit code if one is given."""

        def ask() -> tuple[str, int]:
            return self.run(f"penstock cluster health {options}", code=None), self.exit_code

        def is_expected(answer: tuple[str, int]) -> bool:
            return all(one in answer[0] for one in phrases) and code in {None, answer[1]}

        return str(wait_until(ask, is_expected, timeout_s=PATIENCE_S, every_s=0.5)[0])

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

    def keep(self, topic: str, replicas: list[int]) -> None:
        """Create a topic with acknowledged records. `follows` looks for them after the remedy."""
        self.create(topic, replicas)
        self.write(topic, *map(str.encode, KEPT))
        self.kept.append(topic)

    def check_mended(self) -> None:
        """Check that the cluster becomes healthy and says so, and that it has the records of `keep`."""
        self.wait_healthy()
        self.health_says("healthy", code=0)
        assert {topic: self.read(topic) for topic in self.kept} == dict.fromkeys(self.kept, KEPT)

    def create(self, topic: str, *assignments: list[int], **config: int) -> None:
        """Create a topic with these replicas for each partition."""
        with blocking.Admin(self.cluster.bootstrap) as admin:
            admin.create_topic(topic, assignments=assignments, config=config)

    def wait_for(self, topic: str, field: str, value: object) -> None:
        """Wait until a field of partition 0 has this value."""
        with blocking.Admin(self.cluster.bootstrap) as admin:
            wait_until(lambda: getattr(admin.describe_topic(topic).partitions[0], field), lambda now: now == value)

    def holds(self, node_id: int, topic: str) -> int:
        """Return the end of the node's own log of a topic with one partition."""
        logs = json.loads(self.run(f"penstock broker logs {node_id} --format json"))["logs"]
        return sum(log["log_end_offset"] for log in logs if log["topic"] == topic)

    def format_to_join(self, node_id: int) -> None:
        """Format a node's empty disk, with the cluster id that the cluster tells."""
        cluster_id = re.search(r"dev-\w+", self.type("penstock cluster describe"))
        assert cluster_id is not None
        names = {"DIR": self.cluster.data_dir(node_id), "ID": node_id, "CLUSTER": cluster_id[0]}
        self.type("penstockd format --join", fill=names)

    @contextmanager
    def misconfigured(self, node_id: int, old: str, new: str) -> Iterator[None]:
        """Restart a node with another text in its file. In the end, restart it with the former text."""
        file = self.config(node_id)
        right = file.read_text()
        assert old in right
        self.cluster.stop([node_id], PATIENCE_S)
        file.write_text(right.replace(old, new))
        self.cluster.start([node_id])
        yield
        self.cluster.stop([node_id], PATIENCE_S)
        file.write_text(right)
        self.start(node_id)


@contextmanager
def operating(cluster: DevCluster, *node_ids: int) -> Iterator[Operator]:
    """Run these nodes (default: all). At the end, remove their data, and leave their logs."""
    with running(cluster, *node_ids):
        yield Operator(cluster)
    for node_id in cluster.node_ids:
        shutil.rmtree(cluster.data_dir(node_id), ignore_errors=True)


def follows(*beginnings: str) -> Callable[[Callable[..., None]], Callable[..., None]]:
    """Give the test's `operator` these passages.

    The test fails unless it types each of their commands. If the operator keeps topics, it must leave them whole, in a
    healthy cluster.
    """

    def decorate(function: Callable[..., None]) -> Callable[..., None]:
        @functools.wraps(function)
        def run(operator: Operator, **others: Any) -> None:
            operator.reading, operator.typed = [passage(one) for one in beginnings], set()
            function(operator, **others)
            left = [command for one in operator.reading for command in one.commands if command not in operator.typed]
            assert not left, f"these commands of the page were not typed: {left}"
            if operator.kept:
                operator.check_mended()

        return run

    FOLLOWED.update(beginnings)
    return decorate
