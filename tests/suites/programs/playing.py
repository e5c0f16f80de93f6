"""Runs programs against one system, all at the same time, through the stages of history.py.

A stage waits for conditions. A program that does not meet one in time gets the event `stalled`, and nothing waits for
it any more.
"""

import json
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any, TextIO

from tests.suites.programs import contents
from tests.suites.programs.catalogue import HELD, Client, Program, Role
from tests.suites.programs.history import Event, History, Stage
from tests.suites.programs.processes import Process
from tests.suites.programs.system import GROUP, TRANSACTION, System, flush
from tests.waiting import wait_until

PATIENCE_S = 60.0
"""For each condition. It is longer than the clients' sessions, after which a lost member's partitions move."""
TICK_S = 1.0
FIRST, SECOND = "a", "b"
"""The members of a group. Other programs have only the first."""
_EVERY_S = 0.1
_ASK_EVERY_S = 0.3


def play(
    system: System, programs: Sequence[Program], commands: Mapping[Client, Sequence[str]], folder: Path
) -> dict[Program, History]:
    """Return the history of each program. All events and the clients' logs go to `folder`."""
    with ExitStack() as stack:
        run = _Run(system, programs, stack.enter_context((folder / "events.jsonl").open("w", buffering=1)))
        for client, command in commands.items():
            process = Process([*command, system.bootstrap], folder / f"{client}.log", run.hear)
            run.processes[client] = stack.enter_context(closing(process))
        system.create_topics()
        return run.play(stack.enter_context(closing(_Feed(system))))


class _Feed:
    """A thread that adds a record to each partition of the input at each tick."""

    def __init__(self, system: System) -> None:
        self.ticks = 0
        self._producer = system.producer()
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._feed)
        self._thread.start()

    def _feed(self) -> None:
        while not self._stopped.wait(TICK_S):
            for partition, value in enumerate(contents.of_tick(self.ticks)):
                self._producer.produce(contents.INPUT, value, partition=partition)
            self._producer.poll(0)
            self.ticks += 1

    def close(self) -> None:
        self._stopped.set()
        self._thread.join()
        flush(self._producer)


class _Run:
    """One run."""

    def __init__(self, system: System, programs: Sequence[Program], log: TextIO) -> None:
        self.processes: dict[Client, Process] = {}
        self._system = system
        self._programs = programs
        self._log = log
        self._began = time.monotonic()
        self._stage = Stage.START
        self._events: dict[str, list[Event]] = {str(program): [] for program in programs}
        """The threads of the processes append to these lists."""
        self._hearing = threading.Lock()
        self._stalled: set[Program] = set()
        self._groups: dict[Program, str] = {}
        self._transactional_ids: dict[str, str] = {}
        self._held = [program for program in programs if program.name == HELD]
        self._readers = [program for program in programs if program.role is Role.READ]
        self._steady = [program for program in programs if program not in (*self._held, *self._readers)]
        self._pairs = [program for program in programs if program.has_two_members]

    def hear(self, fields: Mapping[str, Any]) -> None:
        with self._hearing:
            event = Event(**fields, stage=self._stage)
            self._events[event.who.rpartition(".")[0]].append(event)
            print(
                json.dumps({"at": round(time.monotonic() - self._began, 2), "stage": event.stage, **fields}),
                file=self._log,
            )

    def play(self, feed: _Feed) -> dict[Program, History]:
        self._start(self._steady, FIRST)
        self._wait_working(0)

        self._stage = Stage.JOIN
        self._start(self._pairs, SECOND)
        self._wait(self._pairs, lambda program: self._has(program, "record", SECOND))
        self._start(self._held, FIRST)
        self._wait_working(feed.ticks)
        self._wait(self._held, lambda program: self._has(program, "open", FIRST))

        self._stage = Stage.KILL
        self._system.kill()
        self._wait(
            self._held, lambda program: self._system.has_successor(self._transactional_ids[f"{program}.{FIRST}"])
        )
        self._tell_to_stop(self._held, FIRST)
        self._wait_working(feed.ticks, self._held)

        # kafka-python's search would keep asking a former leader that is alive, as it does with Kafka.
        searches = [program for program in self._steady if program.role is Role.SEARCH]
        self._steady = [program for program in self._steady if program not in searches]
        self._tell_to_stop(searches, FIRST)

        self._stage = Stage.RESTART
        self._system.restart()
        wait_until(
            self._system.is_in_sync, what="the node has caught up", timeout_s=2 * PATIENCE_S, every_s=_ASK_EVERY_S
        )

        self._stage = Stage.LEAVE
        if any(program.settings["topic"] in contents.CHANGES for program in self._readers):
            # Tombstones go in a second compaction, for which a small log of Penstock waits a minute.
            wait_until(self._system.is_compacted, what="compaction", timeout_s=60 + PATIENCE_S, every_s=_ASK_EVERY_S)
        self._start(self._readers, FIRST)
        self._stop(self._pairs, FIRST)
        self._wait_working(feed.ticks)

        self._stage = Stage.END
        feed.close()
        self._wait(self._readers, lambda program: self._has(program, "end", FIRST))
        self._wait([one for one in self._steady if one.is_in_group], lambda one: self._has_read(one, feed.ticks - 1))
        self._tell_to_stop(self._pairs, SECOND)
        self._stop([program for program in self._programs if program not in self._pairs], FIRST)
        self._stop(self._pairs, SECOND)
        return self._histories(feed.ticks)

    def _start(self, programs: Iterable[Program], member: str) -> None:
        for program in programs:
            who, settings = f"{program}.{member}", dict(program.settings)
            node = self._system.coordinating(program)
            if program.is_in_group:
                if program not in self._groups:
                    self._groups[program] = self._system.key_at(node, GROUP, str(program))
                settings["group"] = self._groups[program]
            if program.role in (Role.TRANSACT, Role.COPY):
                settings["id"] = self._transactional_ids[who] = self._system.key_at(node, TRANSACTION, who)
            words = [f"{name}={value}" for name, value in settings.items()]
            self.processes[program.client].tell("start", who, program.role, *words)

    def _tell_to_stop(self, programs: Iterable[Program], member: str) -> None:
        for program in programs:
            self.processes[program.client].tell("stop", f"{program}.{member}")

    def _stop(self, programs: Sequence[Program], member: str) -> None:
        self._tell_to_stop(programs, member)
        self._wait(programs, lambda program: self._has(program, "stopped", member))

    def _wait(self, programs: Iterable[Program], condition: Callable[[Program], bool]) -> None:
        deadline = time.monotonic() + PATIENCE_S
        waiting = [program for program in programs if program not in self._stalled]
        while (waiting := [one for one in waiting if not condition(one)]) and time.monotonic() < deadline:
            for process in self.processes.values():
                process.check()
            time.sleep(_EVERY_S)
        self._stalled.update(waiting)
        for program in waiting:
            self.hear({"who": f"{program}.", "kind": "stalled"})

    def _wait_working(self, tick: int, ending: Sequence[Program] = ()) -> None:
        """Wait until each group has read this tick, the others have finished new work, and `ending` have ended."""
        known = {program: len(self._events[str(program)]) for program in self._steady}

        def works(program: Program) -> bool:
            if program in ending:
                return self._has(program, "stopped", FIRST)
            if program.is_in_group:
                return self._has_read(program, tick)
            new = self._events[str(program)][known[program] :]
            if program.role is Role.SEARCH:
                return len({event.time for event in new if event.kind == "found"}) == len(contents.SEARCHED_TIMES)
            begun = {event.value for event in new if event.kind == "sending"}
            needed = contents.PARTITIONS if program.role is Role.PRODUCE else 1
            return sum(event.kind == "acked" and event.value in begun for event in new) >= needed

        self._wait([*self._steady, *ending], works)

    def _has(self, program: Program, kind: str, member: str) -> bool:
        who = f"{program}.{member}"
        return any(event.kind == kind and event.who == who for event in self._events[str(program)])

    def _has_read(self, program: Program, tick: int) -> bool:
        """Whether it has read this tick or a later one."""
        newest = [-1] * contents.PARTITIONS
        for event in self._events[str(program)]:
            if event.kind == "record" and (read := (event.value or "").partition(".")[0]).isdigit():
                newest[event.partition] = max(newest[event.partition], int(read))
        return min(newest) >= tick

    def _histories(self, ticks: int) -> dict[Program, History]:
        events = {program: tuple(self._events[str(program)]) for program in self._programs}
        failed = {event.who for some in events.values() for event in some if event.call == "run"}
        failed |= {f"{program}.{member}" for program in self._stalled for member in (FIRST, SECOND)}
        self._system.end_transactions(key for who, key in self._transactional_ids.items() if who in failed)
        written = defaultdict(list)
        for value in self._system.output():
            who, _, rest = value.partition("/")
            written[who.rpartition(".")[0]].append(rest)
        if strangers := set(written) - set(self._events):
            raise AssertionError(f"the output has records that no program wrote: {strangers}")
        with ThreadPoolExecutor(8) as threads:
            committed = dict(zip(self._groups, threads.map(self._system.committed, self._groups.values()), strict=True))
        return {one: History(events[one], ticks, written[str(one)], committed.get(one)) for one in self._programs}
