"""The steps of docs/second-site.md, with its commands: a site is lost, and later the other one, or there is a switch.

No program is restarted after a loss: all know only a name, which is pointed at the site that is left.
"""

import random
import signal
import subprocess
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from itertools import islice
from pathlib import Path
from typing import NamedTuple

from confluent_kafka import Producer

from benchmarks.peers.kafka import jars
from penstock.chaos.mirror_options import PENSTOCK
from penstock.chaos.toxiproxy import ToxiproxyMissingError, ToxiproxyServer
from penstock.client import UnknownGroupError, UnknownQueueError, blocking
from penstock.client.local.cluster import PENSTOCKD
from tests.kafka.clients.java import POM
from tests.suites import running
from tests.suites.applications.harness import JVM, POLL_S, WAIT_TIMEOUT_S, Harness, Program, kafka_jars, play
from tests.suites.applications.judge import complaint
from tests.suites.results import Result
from tests.suites.second_site import holder, judge
from tests.suites.second_site.events import (
    LONG_MS,
    ORDERS,
    PARCELS,
    PARTITIONS,
    TIMEOUT_MS,
    Ack,
    Events,
    Partition,
    new_order,
    senders_since,
)
from tests.suites.second_site.sites import TOPICS, Loss, Name, Operator, Site
from tests.suites.second_site.stats import MANUAL, REFUSED, Stats, statements
from tests.suites.second_site.with_librdkafka import settings_of

HERE = Path(__file__).parent
CLIENTS = ("java", "librdkafka", "penstock")
FOLLOWED_S = 7.0
"""In this time, a mirror goes through the groups and queues once."""


class Switch(NamedTuple):
    """How programs leave a site."""

    loss: Loss | None
    """None: in good order."""
    behind_transaction: bool = False
    """Whether a transaction stays open among the parcels."""
    after_s: float = 0.0
    """From the last command to the loss."""
    frozen_s: float = 0.0
    """Then the mirror stands still for so long, as if the site had begun to fail."""


class Plan(NamedTuple):
    """What happens in a run."""

    there: Switch
    back: Switch
    clients: Sequence[str] = CLIENTS
    nodes: int = 1
    """Of each site."""
    slack_s: float = 0.0
    """By so much a command may overstate how recent the copy is: a report ages only from its arrival on."""
    command: Sequence[str] = PENSTOCK
    server: Sequence[str] = PENSTOCKD


def draw(seed: int) -> Plan:
    """Return the plan of a seed."""
    rng = random.Random(seed)
    there, back = (
        Switch(rng.choice(losses), rng.random() < 0.5, rng.uniform(0, FOLLOWED_S), rng.choice((0, rng.uniform(0, 3))))
        for losses in ([*Loss], [*Loss, None])
    )
    return Plan(there, back if back.loss else Switch(None))


def run(plan: Plan | None = None, folder: str | Path = "second-site") -> list[Result]:
    """Run the suite. Raises UnavailableError."""
    try:
        return play(folder, lambda harness: SecondSite(harness, plan or draw(1)).play())
    except ToxiproxyMissingError as error:
        raise running.UnavailableError(str(error)) from error


class SecondSite:
    """Performs one run."""

    def __init__(self, harness: Harness, plan: Plan) -> None:
        self._harness = harness
        self._plan = plan
        self._commands = {client: _command(client) for client in plan.clients}
        proxies = ToxiproxyServer.start(harness.folder / "toxiproxy.log")
        harness.callback(proxies.close)
        self._sites = [Site(harness, proxies, title, plan.nodes, plan.server) for title in ("site-a", "site-b")]
        self._name = Name(proxies)
        self._events = Events(harness.folder)
        self._programs: list[Program] = []
        self._groups = [f"{role}-{client}" for role in ("ship", "bill") for client in plan.clients]
        self._queues = [f"mail-{client}" for client in plan.clients]
        self._lost: list[judge.LostSite] = []
        self._producers: list[Producer] = []
        """The first follows the name. It writes one batch before a loss, and the next ones after it."""
        harness.callback(self._producers.clear)

    def play(self) -> None:
        """Go through all steps. Raises StalledError."""
        first, second = self._sites
        self._set_up(first, second)
        self._switch("there", self._plan.there, first, second)
        self._clear(first, second)
        self._switch("back", self._plan.back, second, first)
        self._judge(first)

    # ---- steps

    def _set_up(self, first: Site, second: Site) -> None:
        first.cluster.wait_serving()
        with first.admin() as admin:
            for topic in TOPICS:
                admin.create_topic(topic, PARTITIONS, self._plan.nodes)
            for queue in self._queues:
                admin.create_queue(queue, [ORDERS], lease_ms=TIMEOUT_MS, max_deliveries=10_000)
        self._name.point_at(first)
        self._send(self._producer(self._name.address), "seldom", 1)
        self._start_programs()
        self._flow("programs.run")
        second.cluster.wait_serving()

    def _switch(self, title: str, switch: Switch, source: Site, target: Site) -> None:
        operator = self._operator(source, target)
        stats = Stats(self._harness, operator, (source, target), self._events, self._plan.slack_s)
        ends = source.ends()
        self._reach(f"{title}.groups-and-queues-run", source, ends)
        stats.dry_run(self._groups)
        slow_worker = self._hold_jobs(title, source)
        mirror = operator.start(MANUAL.command("run"))
        stats.wait()
        self._reach(f"{title}.groups-and-queues-follow", target, ends)
        held = self._open_transaction(title, source) if switch.behind_transaction else {}
        until_s = time.monotonic() + FOLLOWED_S * switch.behind_transaction
        stats.all_others(held)
        if switch.loss is None:
            slow_worker.process.stdin.close()
            slow_worker.process.wait(WAIT_TIMEOUT_S)
            self._harness.stop(slow_worker)
            self._switch_as_planned(operator, mirror, target)
        else:
            time.sleep(max(switch.after_s, until_s - time.monotonic()))
            self._lose(operator, mirror, switch, source, target)
            self._harness.stop(slow_worker)
        self._flow(f"{title}.programs-go-on")
        if switch.loss is not None:
            self._reach(f"{title}.programs-have-left", target, target.ends())
            source.bring_back()
            self._lost[-1] = self._lost[-1]._replace(logs=source.logs("read_uncommitted"))

    def _lose(self, operator: Operator, mirror: Program, switch: Switch, source: Site, target: Site) -> None:
        if switch.frozen_s:
            mirror.process.send_signal(signal.SIGSTOP)
            time.sleep(switch.frozen_s)
        source.lose(switch.loss)
        self._harness.stop(mirror)
        answer = operator.run([*MANUAL.command("promote", "--force"), "--yes"], 0)
        stated, ends = statements(answer, self._plan.slack_s), target.ends()
        self._harness.check(
            "forced.ends", [f"{at}: {stated[at]}, not {end}" for at, end in ends.items() if stated[at].end != end]
        )
        self._lost.append(judge.LostSite(stated, {}))
        # Both are the first producer of their site, and their sequence numbers meet.
        self._send(self._producer(target.address), "restarted", 3)
        self._name.point_at(target)
        self._send(self._producers[0], "seldom", 2)

    def _switch_as_planned(self, operator: Operator, mirror: Program, target: Site) -> None:
        self._stop_programs()
        operator.run([*MANUAL.command("promote", "--all"), "--quiet-time=1"], 0)
        self._harness.stop(mirror, signal.SIGTERM)
        self._name.point_at(target)
        self._start_programs()

    def _clear(self, first: Site, second: Site) -> None:
        """The way back begins with what the first site has left of its former life."""
        operator = self._operator(second, first)
        obstacles = " ".join(operator.run(MANUAL.command("run", "--dry-run"), REFUSED).document["obstacles"])
        self._harness.check(
            "dry-run.names-old-topics", complaint("not named", [x for x in TOPICS if x not in obstacles])
        )
        with first.admin() as admin:

            def recent() -> list[str]:
                workers = (one for queue in self._queues for one in admin.describe_queue(queue).workers)
                return [f"{one.worker} has just called" for one in workers if one.idle_ms is not None]

            self._harness.wait("old-workers.have-stopped", recent)
            for topic in TOPICS:
                admin.delete_topic(topic)

    def _judge(self, site: Site) -> None:
        self._stop_senders()
        self._reach("programs.finish", site, site.ends())
        self._stop_programs()
        final, events, check = site.logs("read_committed"), self._events, self._harness.check
        check("acknowledged.is-there-or-reported", judge.unreported(events.acks, final, self._lost))
        check("nothing.is-repeated-without-a-loss", judge.repeated(final, self._lost))
        for client in self._plan.clients:
            check(f"ship-{client}.has-each-output", judge.without_output(final, client))
            for role in ("bill", "mail"):
                check(f"{role}-{client}.skips-nothing", judge.skipped(final, events.handled[f"{role}-{client}"]))
        missing = len(judge.absent(events.acks, final))
        print(f"{len(events.acks)} records were acknowledged, and {missing} of them were lost with a site")

    # ---- what makes a loss harder

    def _hold_jobs(self, title: str, site: Site) -> Program:
        """In each queue, one job stays unfinished while later ones are done."""
        program = self._start(f"holder-{title}", [sys.executable, "-m", holder.__name__, site.address, *self._queues])
        self._harness.wait(
            f"{title}.jobs-are-held", lambda: [] if holder.HOLDS in program.last_words() else ["not yet"]
        )
        return program

    def _open_transaction(self, title: str, site: Site) -> dict[Partition, int]:
        """Return its partition, with the end when committed parcels are behind it."""
        producer = self._producer(site.address, {"transactional.id": title, "transaction.timeout.ms": LONG_MS})
        producer.init_transactions()
        producer.begin_transaction()
        producer.produce(PARCELS, "never:committed", partition=0)
        producer.flush()
        self._flow(f"{title}.programs-run-behind-a-transaction")
        return {(PARCELS, 0): site.ends()[PARCELS, 0]}

    def _producer(self, address: str, more: dict[str, object] | None = None) -> Producer:
        self._producers.append(
            Producer({**settings_of(address), "enable.idempotence": True, "log_level": 0, **(more or {})})
        )
        return self._producers[-1]

    def _send(self, producer: Producer, sender: str, batches: int) -> None:
        def note(error: object, sent) -> None:
            if error is None:
                self._events.acks.append(Ack(time.monotonic_ns(), (ORDERS, 0), sent.offset(), sent.value().decode()))

        for _ in range(batches):
            producer.produce(ORDERS, new_order(sender), partition=0, on_delivery=note)
            self._harness.wait(f"{sender}.sends", lambda: ["no answer"] * producer.flush(POLL_S))

    # ---- the programs

    def _start_programs(self) -> None:
        self._events.ended.clear()
        self._programs = [
            self._start(client, [*command, self._name.address, str(self._events.path(client))])
            for client, command in self._commands.items()
        ]

    def _start(self, title: str, command: Sequence[str]) -> Program:
        program = self._harness.start(title, command, stdin=subprocess.PIPE, bufsize=0, cwd=HERE.parents[2])
        self._harness.callback(program.process.stdin.close)
        return program

    def _stop_senders(self) -> None:
        self._order([f"send-{client}" for client in self._plan.clients])

    def _stop_programs(self) -> None:
        self._stop_senders()
        self._order([*self._groups, *self._queues])
        for program in self._programs:
            self._harness.stop(program)

    def _order(self, roles: list[str]) -> None:
        """Let these roles end, unless they have."""

        def running_roles() -> list[str]:
            self._events.read()
            return complaint("still run", sorted({*roles} - self._events.ended))

        for program in self._programs if running_roles() else ():
            program.process.stdin.write(b"\n")
        self._harness.wait("programs.end", running_roles)

    def _flow(self, test: str) -> None:
        """Wait until each role has got a new order of each client."""
        since_ns = time.monotonic_ns()

        def lacking() -> Iterator[str]:
            self._events.read()
            for role in (*self._groups, *self._queues):
                senders = senders_since(self._events.handled[role], since_ns)
                yield from complaint(f"send nothing to {role}", sorted({*self._plan.clients} - senders))

        self._harness.wait(test, lambda: list(lacking()))

    def _reach(self, test: str, site: Site, ends: Mapping[Partition, int]) -> None:
        """Wait until all groups and queues have come to these offsets in `orders`."""

        def behind() -> Iterator[str]:
            for name in (*self._groups, *self._queues):
                reached = _progress(admin, name, is_queue=name in self._queues)
                if any((reached.get(index) or 0) < ends[ORDERS, index] for index in range(PARTITIONS)):
                    yield f"{name} is at {reached}"

        with site.admin() as admin:
            self._harness.wait(test, lambda: list(islice(behind(), 1)))

    def _operator(self, source: Site, target: Site) -> Operator:
        variables = MANUAL.variables({"PENSTOCK_BOOTSTRAP": target.address, "PENSTOCK_MIRROR_FROM": source.address})
        return Operator(self._harness, self._plan.command, variables)


def _command(client: str) -> list[str]:
    """Raises UnavailableError."""
    if client != "java":
        return [sys.executable, "-m", f"{__package__}.with_{client}"]
    libraries = kafka_jars(POM)
    return [jars.java(), *JVM, "-cp", f"{libraries}/*", str(HERE / "Programs.java")]


def _progress(admin: blocking.Admin, name: str, *, is_queue: bool) -> Mapping[int, int | None]:
    try:
        if is_queue:
            return {one.partition: one.start_offset for one in admin.describe_queue(name).partitions}
        return {at.partition: one.offset for at, one in admin.group_offsets(name).items()}
    except UnknownGroupError, UnknownQueueError:
        return {}
