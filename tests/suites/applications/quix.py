"""Quix Streams, stateful and exactly once, with TLS, SCRAM, ACLs, and Avro through the schema registry.

It repartitions orders by customer, and numbers those of each. The input has a retention, which Quix Streams copies to
its compacted changelog. The node that is killed coordinates its group, which is the hardest case for librdkafka. Then
the program starts again without its files, and rebuilds its state.
"""

import json
import os
import secrets
import signal
import subprocess
import sys
from collections import Counter
from pathlib import Path
from typing import Any

from confluent_kafka import Message
from confluent_kafka.schema_registry import SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.serialization import MessageField, SerializationContext

from penstock.client.local.cluster import DevCluster
from tests import pythons
from tests.suites import running
from tests.suites.applications import judge
from tests.suites.applications.clients import CALL_TIMEOUT_S, WEEK_MS, Clients
from tests.suites.applications.harness import HERE, Harness, Load, StalledError, fetched_folder, kill_coordinator, play
from tests.suites.results import Result

PINNED = HERE / "quix.txt"
PYTHON_MINOR = 14
"""The newest Python 3 for which the libraries of PINNED have wheels."""
USER = GROUP = "shop"
INPUT, OUTPUT = "shop-orders", "shop-ranks"
CHANGELOG = f"changelog__{GROUP}--repartition.{INPUT}.customer--default"
RETENTION = {"retention.ms": WEEK_MS, "retention.bytes": str(2**30)}
CUSTOMERS = 20
RIGHTS = (
    *(f"--all=topic:{prefix}*" for prefix in ("shop-", f"repartition__{GROUP}--", f"changelog__{GROUP}--")),
    f"--read=group:{GROUP}",
    "--read=group:suite",
    "--write=transactional-id:*",  # Quix Streams takes a random one
    "--read=subject:shop-*",
    "--write=subject:shop-*",
)
_FIELDS = [{"name": "number", "type": "long"}, {"name": "customer", "type": "string"}]
ORDER = {"type": "record", "name": "Order", "fields": _FIELDS}
RANKED = {"type": "record", "name": "Ranked", "fields": [*_FIELDS, {"name": "rank", "type": "long"}]}


class Avro:
    """Writes orders and reads the output, with the schemas of the registry."""

    def __init__(self, harness: Harness, registry: dict[str, str]) -> None:
        settings = {
            "url": registry["url"],
            "ssl.ca.location": registry["ssl_ca_location"],
            "basic.auth.user.info": registry["basic_auth_user_info"],
        }
        self.registry = harness.enter_context(SchemaRegistryClient(settings))
        self._writer = AvroSerializer(self.registry, json.dumps(ORDER))
        self._reader = AvroDeserializer(self.registry)

    def order(self, number: int) -> bytes:
        """Return the value of an order."""
        order = {"number": number, "customer": _customer(number)}
        return self._writer(order, SerializationContext(INPUT, MessageField.VALUE))

    def ranked(self, record: Message) -> dict[str, Any]:
        """Return the fields of a record of the output."""
        return self._reader(record.value(), SerializationContext(OUTPUT, MessageField.VALUE))


def _customer(number: int) -> str:
    return f"customer-{number % CUSTOMERS}"


def run() -> list[Result]:
    """Run the suite. Raises UnavailableError."""
    return play("quix-streams", _scenario)


def _scenario(harness: Harness) -> None:
    if (base := pythons.interpreters().get(PYTHON_MINOR)) is None:
        raise running.UnavailableError(f"Quix Streams needs Python 3.{PYTHON_MINOR}, on PATH or in pyenv")
    python = running.environment(fetched_folder(PINNED), "quixstreams", constraints=PINNED, base=base)
    cluster = harness.enter_context(running.cluster(nodes=3, schemas=True, secure=True))
    settings = _settings(cluster, _create_user(cluster))
    file = harness.folder / "settings.json"
    file.write_text(json.dumps(settings))
    clients, avro = Clients(harness, cluster.bootstrap, settings["kafka"]), Avro(harness, settings["registry"])
    clients.create(INPUT, RETENTION)
    clients.create(OUTPUT)

    def write(numbers: range) -> None:
        for number in numbers:
            clients.send(INPUT, number, avro.order(number))

    load = Load(harness, write, {OUTPUT: clients.follow(OUTPUT, lambda record: avro.ranked(record)["number"])})
    command = [str(python), "-I", str(HERE / "quix_program.py"), str(file)]
    program = harness.start("quix", [*command, "first-state"])
    load.flow("flows")
    kill_coordinator(cluster, GROUP)
    load.flow("flows-after-kill")
    harness.stop(program, signal.SIGTERM)
    program = harness.start("quix", [*command, "second-state"])
    load.flow("flows-with-rebuilt-state")
    load.drain("catches-up")
    harness.stop(program, signal.SIGTERM)

    _judge(harness, [avro.ranked(record) for record in clients.read(OUTPUT)], load.written)
    compacted = {"cleanup.policy": "compact", **RETENTION}
    harness.check("changelog.settings", judge.settings(compacted, clients.settings(CHANGELOG)))
    harness.check("subjects", judge.exactly_once([f"{INPUT}-value", f"{OUTPUT}-value"], avro.registry.get_subjects()))


def _judge(harness: Harness, output: list[dict[str, Any]], written: int) -> None:
    orders = [(_customer(number), number) for number in range(written)]
    harness.check("each-record-once", judge.exactly_once(orders, [(one["customer"], one["number"]) for one in output]))
    counts = Counter(customer for customer, _ in orders)
    ranks = [(customer, rank) for customer, count in counts.items() for rank in range(1, count + 1)]
    harness.check("state", judge.in_order(ranks, [(one["customer"], one["rank"]) for one in output]))


def _create_user(cluster: DevCluster) -> str:
    """Create the program's user with its rights, and return its password. Raises StalledError."""
    password = secrets.token_hex(16)
    environment = {**os.environ, **cluster.client_environment, "PENSTOCK_BOOTSTRAP": cluster.bootstrap}
    for arguments in (("user", "create", USER, "--password-file=-"), ("acl", "add", USER, *RIGHTS)):
        done = subprocess.run(
            [Path(sys.executable).with_name("penstock"), *arguments], input=password, text=True, env=environment,
            capture_output=True, timeout=CALL_TIMEOUT_S, check=False,
        )  # fmt: skip
        if done.returncode:
            raise StalledError("user.created", [*done.stderr.splitlines(), f"penstock ended with {done.returncode}"])
    return password


def _settings(cluster: DevCluster, password: str) -> dict[str, Any]:
    """Return what quix_program.py reads."""
    authority = cluster.client_environment["PENSTOCK_TLS_CA"]
    kafka = {
        "bootstrap.servers": cluster.bootstrap,
        "security.protocol": "sasl_ssl",
        "ssl.ca.location": authority,
        "sasl.mechanism": "SCRAM-SHA-512",
        "sasl.username": USER,
        "sasl.password": password,
    }
    registry = {
        "url": ",".join(f"https://{node.host}:{node.schemas_port}" for node in cluster.plan.nodes),
        "ssl_ca_location": authority,
        "basic_auth_user_info": f"{USER}:{password}",
    }
    return {"kafka": kafka, "registry": registry, "group": GROUP, "input": INPUT, "output": OUTPUT, "schema": RANKED}
