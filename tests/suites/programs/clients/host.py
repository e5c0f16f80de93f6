"""Runs the programs of one Python client, each in a thread. The package's docstring has the commands and events."""

import itertools
import json
import os
import sys
import threading
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager

PARTITIONS = 3
PAUSE_S = 0.5
"""Between two sends or searches, before a restart, and the longest wait of a poll."""
_printing = threading.Lock()


class Job:
    """One running program."""

    def __init__(self, who: str, settings: Mapping[str, str]) -> None:
        self.who = who
        self.bootstrap = sys.argv[1]
        self.stopped = threading.Event()
        self._settings = settings
        self._numbers = itertools.count()

    def __getitem__(self, name: str) -> str:
        return self._settings[name]

    def next(self) -> int:
        """Return the next number. They go on after a restart."""
        return next(self._numbers)

    def next_transaction(self) -> tuple[str, bool]:
        """Return the name of the next transaction, and whether it is to be committed."""
        number = self.next()
        commits = number % 3 != 2
        return self.value(number, commits=commits), commits

    def tries(self) -> list[bool]:
        """Return for each try to copy some records whether it is to be committed."""
        return [False, True] if self.next() % 2 else [True]

    def value(self, text: object, *, commits: bool = True) -> str:
        return f"{self.who}/{'' if commits else 'aborted-'}{text}"

    def say(self, kind: str, **fields: object) -> None:
        with _printing:
            print(json.dumps({"who": self.who, "kind": kind, **fields}), flush=True)

    def record(self, partition: int, key: bytes | None, value: bytes | None) -> None:
        key_text, value_text = (None if one is None else one.decode("latin-1") for one in (key, value))
        self.say("record", partition=partition, key=key_text, value=value_text)

    def error(self, call: str, error: object) -> None:
        """Report an exception, or a KafkaError of librdkafka."""
        cause = next(iter(getattr(error, "args", ())), error)
        if hasattr(cause, "retriable") and hasattr(cause, "name"):
            name, code = cause.name(), cause.code()
        else:
            name, code = type(error).__name__, getattr(error, "errno", 0) if not isinstance(error, OSError) else 0
        self.say("error", call=call, error=name, code=max(code or 0, 0), text=str(error))

    @contextmanager
    def reporting(self, call: str) -> Iterator[None]:
        """Report an exception, and go on."""
        try:
            yield
        except Exception as error:  # noqa: BLE001  whatever a client raises is what the suite compares
            self.error(call, error)


def serve(*roles: Callable[[Job], None]) -> None:
    """Follow the commands of the standard input. A role has the name of its function."""
    by_name = {role.__name__: role for role in roles}
    jobs: dict[str, Job] = {}
    for command, who, *words in map(str.split, sys.stdin):
        if command == "start":
            jobs[who] = Job(who, dict(word.split("=", 1) for word in words[1:]))
            threading.Thread(target=_supervise, args=(by_name[words[0]], jobs[who]), daemon=True).start()
        else:
            jobs[who].stopped.set()
    os._exit(0)  # the clients' threads might wait for nodes


def _supervise(role: Callable[[Job], None], job: Job) -> None:
    while True:
        with job.reporting("run"):
            role(job)
            break
        if job.stopped.wait(PAUSE_S):
            break
    job.say("stopped")
