"""Which tasks a revocation stops, and a worker's table of revocations. Pure.

A task has *names*: its id, and each value of its stamps. A revocation stops the tasks that had one of its names when it
was made. A later task may have the same name on purpose, so a task's message says since when it has each.
The times are compared with no margin, since dropping a wanted task is worse than running a revoked one.
"""

import json
import re
from collections.abc import Iterable, Iterator, Mapping
from hashlib import blake2b
from typing import Any, NamedTuple, Self

SINCE = "penstock_since"
"""The property of a task's message that has, for each name, a time in ms since the Unix epoch."""
ID = "id"
"""The key of that property for the task's id."""
RECORD_NAMES = 1_000
"""The most names in one record."""
BUCKETS = 4_096
BUCKET_ENTRIES = 350
"""So a table holds the latest million names, however they are spread, and takes at most 23 MB."""
_KEY_BYTES = _TIME_BYTES = 8
_ENTRY_BYTES = _KEY_BYTES + _TIME_BYTES
_RANDOM_ID = re.compile(r"[0-9a-f]{8}-[0-9a-f]{4}-4[0-9a-f]{3}-[89ab][0-9a-f]{3}-[0-9a-f]{12}")


class Revocation(NamedTuple):
    """What a command of Celery has revoked. Its record's value is a list of these fields in JSON."""

    time_ms: int
    exchange: str
    """The exchange of the command. Workers with another `control_exchange` are not meant."""
    workers: list[str]
    """The names of the workers that are meant, or none if all are."""
    names: list[str]

    @classmethod
    def decode(cls, value: bytes | None) -> Self:
        """Return the revocation in a record. Raises ValueError if it is none."""
        match json.loads((value or b"").decode()):
            case [int(time_ms), str(exchange), list(workers), list(names), *_] if 0 <= time_ms < 1 << 62:
                return cls(time_ms, exchange, workers, names)
        raise ValueError("the record is no revocation")

    def encode(self) -> bytes:
        """Return the value of its record."""
        return json.dumps(self, separators=(",", ":")).encode()

    def keys(self) -> list[bytes]:
        """Return its keys in a table."""
        return [_key(self.exchange, worker, name) for worker in self.workers or [""] for name in self.names]


def revocations_in(command: object, exchange: str, now_ms: int, hearer: str | None = None) -> list[Revocation]:
    """Return what a command revokes. One for a pattern of workers counts only for `hearer`, which must match it."""
    if not isinstance(command, Mapping) or not isinstance(arguments := command.get("arguments"), Mapping):
        return []
    workers = [str(worker) for worker in _listed(command.get("destination") or None)]
    if is_for_pattern(command):
        if hearer is None:
            return []
        workers = [hearer]
    names = _revoked_names(command.get("method"), arguments)
    parts = [names[start : start + RECORD_NAMES] for start in range(0, len(names), RECORD_NAMES)]
    return [Revocation(now_ms, exchange, workers, part) for part in parts]


def is_for_pattern(command: Mapping[str, Any]) -> bool:
    """Return whether a command is for the workers whose names match a pattern."""
    return bool(not command.get("destination") and command.get("pattern") and command.get("matcher"))


def _revoked_names(method: object, arguments: Mapping[str, Any]) -> list[str]:
    if method in ("revoke", "terminate"):
        return [str(one) for one in _listed(arguments.get("task_id"))]
    if method != "revoke_by_stamped_headers":
        return []
    stamps = arguments.get("headers")
    if isinstance(stamps, list):  # from the command line
        stamps = dict(str(one).split("=")[:2] for one in stamps if "=" in str(one))
    return list(_stamp_names(stamps, stamps)) if isinstance(stamps, Mapping) else []


def _stamp_names(stamped: Iterable[str], stamps: Mapping[str, Any]) -> Iterator[str]:
    for header in stamped:
        for value in _listed(stamps.get(header)):
            yield json.dumps([header, value], default=str)


def stamps_of(headers: Mapping[str, Any]) -> Iterator[str]:
    """Return the names of a task's stamps."""
    stamps = headers.get("stamps")
    return _stamp_names(_listed(headers.get("stamped_headers")), stamps) if isinstance(stamps, Mapping) else iter(())


def _listed(value: Any) -> list[Any]:
    return [] if value is None else list(value) if isinstance(value, list | tuple | set | frozenset) else [value]


def earliest_ms(since: object) -> int:
    """Return the earliest time in a task's property SINCE, or 0 if it is not known."""
    times = list(since.values()) if isinstance(since, Mapping) and ID in since else [0]
    return min(one if isinstance(one, int) else 0 for one in times)


class RevokedNames:
    """When each name was last revoked. One thread may add while others ask.

    A bucket is a string of digests with their times, oldest first. A dict would take six times the memory.
    """

    def __init__(self) -> None:
        self._buckets: dict[int, bytes] = {}

    def add(self, revocation: Revocation) -> None:
        """Note a revocation. A full bucket forgets its oldest."""
        time = revocation.time_ms.to_bytes(_TIME_BYTES)
        for key in revocation.keys():  # noqa: SIM118 - it is no dict
            bucket = self._buckets.get(index := _bucket_of(key), b"")
            if (at := bucket.find(key)) >= 0:
                if bucket[at + _KEY_BYTES : at + _ENTRY_BYTES] > time:
                    continue
                bucket = bucket[:at] + bucket[at + _ENTRY_BYTES :]
            self._buckets[index] = bucket[-(BUCKET_ENTRIES - 1) * _ENTRY_BYTES :] + (key + time)

    def has(self, revocation: Revocation) -> bool:
        """Return whether it has all these names, revoked at the same time or later."""
        return all(self._time_of(key) >= revocation.time_ms for key in revocation.keys())  # noqa: SIM118 - it is no dict

    def stops(self, headers: Mapping[str, Any], since: object, exchange: str, worker: str) -> bool:
        """Return whether a worker must not run the task with these headers and this property SINCE.

        Without a time, as in a revocation that 0.20 has sent, only a random UUID is taken to mean the same task.
        """
        if not self._buckets:
            return False
        times, task_id = since if isinstance(since, Mapping) else {}, str(headers.get("id"))
        checks = [(name, times.get(name)) for name in stamps_of(headers)]
        checks.append((task_id, times.get(ID, 0 if _RANDOM_ID.fullmatch(task_id) else None)))
        return any(
            isinstance(since_ms, int) and self._time_of(_key(exchange, meant, name)) > max(0, since_ms)
            for name, since_ms in checks
            for meant in ("", worker)
        )

    def _time_of(self, key: bytes) -> int:
        bucket = self._buckets.get(_bucket_of(key), b"")
        return -1 if (at := bucket.find(key)) < 0 else int.from_bytes(bucket[at + _KEY_BYTES : at + _ENTRY_BYTES])


def _key(exchange: str, worker: str, name: str) -> bytes:
    return blake2b(f"{exchange}\0{worker}\0{name}".encode(errors="surrogatepass"), digest_size=_KEY_BYTES).digest()


def _bucket_of(key: bytes) -> int:
    return int.from_bytes(key) % BUCKETS
