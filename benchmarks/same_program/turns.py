"""Runs one row: its topics, its warm-up, and its rounds."""

import os
import sys
import time
import uuid
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import replace

from confluent_kafka import KafkaException

from benchmarks.common.procfs import PROC, threads_cpu_s, usage
from benchmarks.common.quiet import Patience, wait_quiet
from benchmarks.same_program import librdkafka, plan
from benchmarks.same_program.jvm import Jvm
from benchmarks.same_program.results import Turn
from benchmarks.same_program.rows import Row
from benchmarks.same_program.sites import Site
from benchmarks.same_program.work import TurnError, Work, require

FAILURES = (TurnError, KafkaException, OSError)
"""What fails a turn, and not the run."""
COMPILERS = ("C1 Compiler", "C2 Compiler")
"""How the names of the threads begin that compile in a JVM."""
BRIEF = Patience(share=0.03, step_s=0.1, timeout_s=1.0)
"""The wait for what the last turn has left to do, such as deleting or compiling."""


class RowRun:
    """The turns of all systems in one row. Call `warm_up`, `round` and `close`."""

    def __init__(self, row: Row, sites: Mapping[str, Site], jvm: Jvm, scale: float) -> None:
        self._row = row
        self._sites = sites
        self._jvm = jvm
        self._scale = scale
        self._filled = plan.scaled(row.filled, scale) if row.filled else 0
        self._rates: dict[str, list[float]] = {system: [] for system in sites}
        self._lasting: dict[str, str] = {}
        """Each system's topic for all turns, once it is ready."""

    def warm_up(self) -> None:
        """Give Kafka turns until its code is compiled, and then each other system one. They do not count."""
        on_jvm = [system for system in (plan.KAFKA, plan.KAFKA_SYNCED) if system in self._sites][:1]
        turns: list[Turn] = []
        while on_jvm and not plan.is_warm([turn.compiling_share for turn in turns], self._row.warm_turns):
            turns += self._turns(on_jvm, -1)
        if others := [system for system in plan.order(self._sites, 1) if system not in on_jvm]:
            turns += self._turns(others, -1)
        for turn in turns:
            if turn.error:
                sys.stderr.write(f"{self._row.name}: the warm-up of {turn.system} failed: {turn.error}\n")

    def round(self, number: int) -> list[Turn]:
        """Give each system a turn."""
        return self._turns(plan.order(self._sites, number), number)

    def close(self) -> None:
        """Delete the row's topics."""
        for system, topic in self._lasting.items():
            self._delete(system, [topic])

    def _turns(self, systems: Sequence[str], number: int) -> list[Turn]:
        # Kafka's followers may take a second to find a new topic, so all systems wait for theirs together.
        with ThreadPoolExecutor(len(systems)) as pool:
            prepared = [pool.submit(self._prepare, system) for system in systems]
        turns = []
        for system, future in zip(systems, prepared, strict=True):
            try:
                with self._deleting(system, future.result()) as work:
                    turns.append(self._measure(system, work, number))
            except FAILURES as error:
                turns.append(Turn(system, number, error=str(error) or repr(error)))
        return turns

    def _prepare(self, system: str) -> Work:
        """Make the topics of a turn."""
        row, site = self._row, self._sites[system]
        name = f"{row.name}-{uuid.uuid4().hex[:8]}"
        count = plan.next_count(row.first_count, self._rates[system], self._scale)
        topic = self._lasting.get(system, name)
        work = Work(site.bootstrap, name, topic, row.partitions, self._filled if row.whole else count)
        new = {name + suffix: settings for suffix, settings in row.outputs.items()}
        if system not in self._lasting:
            new[topic] = {}
        if new:
            site.topics.create(new, row.partitions)
        for each in new:
            if each == topic and self._filled:
                librdkafka.fill(replace(work, count=self._filled), row.filled_bytes)
            else:
                librdkafka.touch(replace(work, topic=each))
        if not row.bulky:
            self._lasting[system] = topic
        return work

    def _measure(self, system: str, work: Work, number: int) -> Turn:
        row, site = self._row, self._sites[system]
        site.begin_turn()
        had = 0 if self._filled else site.topics.records(work.topic, work.partitions)
        os.sync()  # otherwise the next fsync would wait for what Kafka has left in the page cache
        wait_quiet(self._living(), patience=BRIEF)
        before = self._cpu_s(site)
        runs = [
            row.program(self._jvm, replace(work, name=f"{work.name}-{again}" if again else work.name, count=count))
            for again, count in enumerate(plan.passes(work.count, self._filled))
        ]
        servers, client, resting, compiling = (now - then for now, then in zip(self._cpu_s(site), before, strict=True))
        if not self._filled:
            require(site.topics.records(work.topic, work.partitions) - had, work.count, "records are in the topic")
        if row.check:
            row.check(work)
        count, seconds = sum(run.count for run in runs), sum(run.seconds for run in runs)
        self._rates[system].append(count / seconds)
        share = max(0.0, compiling) / servers if servers else 0.0
        return Turn(system, number, count, seconds, runs[0].latency_ms, servers, client, resting, share)

    def _cpu_s(self, site: Site) -> tuple[float, float, float, float]:
        """Return the CPU time so far of the site's servers, the clients, all other servers, and its compilers."""
        own = sum(usage(pid).cpu_s for pid in site.pids.values())
        others = sum(usage(pid).cpu_s for pid in self._living().values() if pid not in site.pids.values())
        compiling = sum(threads_cpu_s(pid, COMPILERS) for pid in site.pids.values())
        return own, time.process_time() + self._jvm.cpu_s(), others, compiling

    def _living(self) -> dict[str, int]:
        """Return all servers that still run, so that one that has ended fails only its own system's turns."""
        pids = {str(pid): pid for site in self._sites.values() for pid in site.pids.values()}
        return {name: pid for name, pid in pids.items() if (PROC / name).exists()}

    @contextmanager
    def _deleting(self, system: str, work: Work) -> Iterator[Work]:
        """Delete a turn's own topics at its end."""
        try:
            yield work
        finally:
            own = [work.topic] if self._row.bulky else []
            self._delete(system, own + [work.name + suffix for suffix in self._row.outputs])

    def _delete(self, system: str, topics: Sequence[str]) -> None:
        site = self._sites[system]
        try:
            if topics:
                site.topics.delete(topics)
                site.wait_deleted(topics)
        except FAILURES as error:
            sys.stderr.write(f"{self._row.name}: {system} did not delete {', '.join(topics)}: {error}\n")
