"""The systems under test by name. Their modules are imported on first use, since each needs other packages."""

from collections.abc import Callable
from importlib import import_module
from typing import Any

from benchmarks.go_programs import KAFKA_CLIENT, PUBLISH_CLIENT, TAKE_CLIENT
from benchmarks.system import Driver, System
from benchmarks.workloads import Kind, Workload

MODULES = {
    "limit": "benchmarks.systems.limit",
    "penstock": "benchmarks.systems.penstock",
    "kafka": "benchmarks.peers.kafka",
    "kafka-synced": "benchmarks.peers.kafka",
    "penstock-kafka": "benchmarks.peers.penstock_kafka",
    "jetstream": "benchmarks.peers.jetstream",
    "jetstream-synced": "benchmarks.peers.jetstream",
}
"""Each module has two functions, `system(name) -> System` and `driver(name) -> Driver`, and may have several names.
Importing it needs only packages that Penstock needs itself. `System.prepare` raises UnavailableError if others are
missing, and `driver` may import them."""
KAFKA_PROTOCOL = ("penstock-kafka", "kafka", "kafka-synced")
"""The systems that are driven by Kafka's protocol."""
KAFKA_KINDS_IN_GO: tuple[Kind, ...] = ("senders", "commits", "queue")


def system(name: str) -> System:
    """Return the servers of a system, not started yet. Raises KeyError for an unknown name."""
    made: System = _function(name, "system")(name)
    return made


def driver(name: str) -> Driver:
    """Return the client of a system. Raises KeyError for an unknown name."""
    made: Driver = _function(name, "driver")(name)
    return made


def prepare_client(name: str, workload: Workload) -> None:
    """Build the Go client if this workload needs one beyond the system's usual client. Raises UnavailableError."""
    if name == "penstock" and workload.kind == "senders":
        PUBLISH_CLIENT.build()
    elif name == "penstock" and workload.kind == "queue":
        TAKE_CLIENT.build()
    elif name in KAFKA_PROTOCOL and workload.kind in KAFKA_KINDS_IN_GO:
        KAFKA_CLIENT.build()


def _function(name: str, function: str) -> Callable[[str], Any]:
    found: Callable[[str], Any] = getattr(import_module(MODULES[name]), function)
    return found
