"""The history of a run, as JSON lines: the clients' operations with their results, and what was done to the cluster.

The format follows Jepsen's. This module defines it, the "runner" (the process that performs a chaos run) writes it, and
`checker` judges it. Each line is one entry, in the order of `time`:

- `time`: seconds since the run began, by the runner's monotonic clock.
- `process`: `<host>/<role><number>.<incarnation>`, for example `c1/send2.0`. The host selects the client's proxies.
  After an operation with unknown outcome, a process continues as its next incarnation.
- `type`: `invoke`, `ok`, `fail` or `info`. `fail` means that the operation certainly had no effect and will have none.
  A timeout, a cut connection or a "not leader" after sending is `info`. An `invoke` without a completion counts as
  `info`.
- `f`: the operation. Its own fields are below. A partition is always given by `topic` and `partition`. The names of
  topics whose writes are recorded are used only once in a run.

Writes have two lines with the same `op`, a number unique in the run (completions repeat only `process`, `f` and `op`):

| f | invoke | ok |
| --- | --- | --- |
| `send` | topic, partition, value, acks, idempotent; if its topic deletes records also size | offset, leader_epoch |
| | (bytes of key and value), key if it has one, and tombstone: true if it has no value | (-1: not known) |
| `append` | topic, partition, values, expected (an offset, or null) | offset (of the first value; the others follow) |
| `transaction` | writes: [[topic, partition, value], …] | offsets and leader_epochs (of each value), asked (when it |
| | | was asked to commit; in an `info` too), replaced: true if another instance had taken over before that |
| `create_topic` | topic, partitions, replication; config, if there is one | topic_id |
| `delete_topic` | topic | |
| `add_partitions` | topic, partitions | |
| `alter_topic` | topic, config | |
| `trim` | topic, partition, before (an offset: delete everything below it) | log_start |
| `group_commit` | group, at, offsets: [[topic, partition, offset], …] | |

The values of a `transaction` that failed can be read at read_uncommitted, and at no other level.

`fail` and `info` carry `error` (a Reason's name, or the error's class) and `message`.

A read has one line, of type `ok`, when it is complete. `began` is the time when it started:

| f | fields |
| --- | --- |
| `assign` | topic, partition, position: the client chose to read from there (start, seek) |
| `poll` | isolation, reads: [{topic, partition, from, to, records: [[offset, value, leader_epoch], …]}], with the |
| | positions before and after; `final`: true in the final reading of everything. Type `fail`, with `error` and |
| | `message` and without reads: the log has lost or damaged what was read |
| `end_offset` | topic, partition, isolation, offset, leader_epoch: a leader's answer to "latest" |
| `start_offset` | topic, partition, offset, leader_epoch: a leader's answer to "earliest" |
| `describe_topic` | topic, exists, topic_id, partitions (their number): an answer to a client of the API |
| `view` | node, version, hash, controller, partitions: [[topic, topic_id, partition, leader, leader_epoch, |
| | partition_epoch, isr, elr, replicas], …]: the metadata that this node itself has; leader null: there is none |
| `health` | node, healthy, reasons (of its problems), named (the nodes that its problems and warnings name) |
| `remade` | topic, written (a number of records), unread: {group: [value, …]}: a topic of this name was made |
| | again and written to; these groups had not got these records after a long time in a healthy cluster |

Members of consumer groups are separate processes that send their lines to the runner. `time` is when the runner got the
line; `began` and `at` are times of the member's clock, which is the same one. Each process of a member begins with
`group_joined`. It keeps its name after a commit of unknown outcome. Its polls are as above, with `group`. After a poll
that returned records there is always another, even if it was empty or failed: it shows that the member has asked
for more. Each of these has one line, of type `ok`, with `began`:

| f | fields |
| --- | --- |
| `group_joined` | group, instance (or null), topics; commits: `auto` (the client commits records once more are asked |
| | for), `manual` (`group_commit`), `process` (it commits records whose handlers have finished), `transactions` |
| | (`group_commit`, in a transaction with copies of the records in the topic `moves_to`) |
| `group_assigned` | group, member (its present id), generation, partitions: [[topic, partition, granted_generation, |
| | position], …]: newly assigned; position: the committed offset where it starts, or null |
| `group_released` | group, partitions: [[topic, partition], …]: released because they were revoked or the member |
| | leaves. It still owned them at `began`, when its present or latest poll started |
| `group_lost` | group, partitions: lost because its session ended, or the coordinator said so |
| `group_left` | group: it left in good order; the records of its last poll were not committed automatically |
| `handed` | group, topic, partition, at, records (as in `poll`, in any order): handlers got these records from |
| | `began` on and had finished by `at` |
| `group_offset` | group, topic, partition, offset: the committed offset at the end, as the coordinator says |

Workers of queues send their lines in the same way, and keep their names too. The `send` of a job has `key` if it has
one, and `due` if it is delayed. A delivery is named by [take, topic, partition, offset]. Each worker numbers
its takes:

| f | fields |
| --- | --- |
| `queue` | queue, topics, lease_s, max_deliveries, ordered, dead_letter_topic: it was created |
| `take` | queue, client, take, at, lease_s, waited_s, jobs: [[topic, partition, offset, value, deliveries], …]: their |
| | leases began between `began` + `waited_s` and `at`. Kafka's clients have no receipts, and no `waited_s` |
| `settle` | two lines, as a write. invoke: queue, at, settlements: [[*delivery, action, delay_s], …], with the |
| | actions done, again, give_up, extend, untouched. ok: at, results: ok, gone, lost or unknown for each |
| `job_handled` | job (a delivery), until: `process` had not cancelled its handler by then |
| `dead_letters` | queue, letters: [[its offset, topic, partition, offset, value, attempts], …]: all, at the end |

The runner's own actions have type `info` and process `nemesis` or `runner`:

| f | fields |
| --- | --- |
| `phase` | name: `warm-up` (load and faults begin), `healing`, `stopping` (no more operations begin), `final`, |
| | `end`; healthy, in the last two; lasting, in the first: clients must go on while a fault stays |
| `fault` | id, fault, phase (`inject`, `injected`, `heal`, `healed`, `failed`, `skipped`), params, detail, hit, |
| | evidence; in `injected`: nodes, majority (do a majority and min_insync replicas of each partition work and |
| | reach each other?), cut_hosts (client hosts that do not reach them); in `healed`: unrepaired (see Hit) |
| `remade_told` | line: what a program of the topic that is made again has said, for people; `process` names it |
| `end_of_log` | topic, partition, offset: where the final reading ended, after everything was healed |
| `group_drained` | group, drained: true if it committed everything, after `waited_s`; false if it made no progress |
| | for that long although the cluster was healthy; unread: [[topic, partition, committed, end], …] |
| `workers_upset` | queue, what (`kill`, `freeze`, `leave`), workers (their number); `process` names their process |
| `queue_drained` | queue, drained and waited_s as above; ends: [[topic, partition, end], …]; counts: the queue's own |

Values are whole numbers, unique in a run. A record contains the number's decimal digits, and if it must be longer a
space and padding. A tombstone is empty and has the digits in its header `value`.
"""

import json
import time
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Any, Self, TextIO

type Entry = dict[str, Any]
"""One line of the history."""
FLUSH_BYTES = 1 << 16
HEADER = "value"
"""Name of the header that has a tombstone's value."""

_encode = json.JSONEncoder(separators=(",", ":"), ensure_ascii=False).encode


class Recorder:
    """Writes the history of one run. Use it from one event loop. All entries are in the file after `close`."""

    def __init__(self, path: Path, now: Callable[[], float] | None = None) -> None:
        started = time.monotonic()
        self.now = now or (lambda: time.monotonic() - started)
        """Returns the seconds since the run began."""
        self.zero = started
        """CLOCK_MONOTONIC when the run began. All processes of this machine share this clock."""
        self._file: TextIO = path.open("w", buffering=FLUSH_BYTES, encoding="utf-8")
        self._op = 0
        self._value = 0

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Close the file."""
        self._file.close()

    def flush(self) -> None:
        """Write all entries to the file, so that others can read them."""
        self._file.flush()

    def next_value(self) -> int:
        """Return a new value, unique in the run."""
        self._value += 1
        return self._value

    def invoke(self, process: str, f: str, **fields: Any) -> int:
        """Record the start of a write and return its number."""
        self._op += 1
        self._write({"process": process, "type": "invoke", "f": f, "op": self._op, **fields})
        return self._op

    def complete(self, op: int, process: str, kind: str, f: str, **fields: Any) -> None:
        """Record the end of a write. `kind` is ok, fail or info."""
        self._write({"process": process, "type": kind, "f": f, "op": op, **fields})

    def read(self, process: str, f: str, began: float, **fields: Any) -> None:
        """Record a completed read."""
        self._write({"process": process, "type": "ok", "f": f, "began": round(began, 6), **fields})

    def failed_read(self, process: str, f: str, error: str, message: str, **fields: Any) -> None:
        """Record a read that found lost or damaged data."""
        self._write({"process": process, "type": "fail", "f": f, **fields, "error": error, "message": message})

    def note(self, process: str, f: str, **fields: Any) -> None:
        """Record an action of the runner."""
        self._write({"process": process, "type": "info", "f": f, **fields})

    def _write(self, entry: Entry) -> None:
        self._file.write(_encode({"time": round(self.now(), 6), **entry}))
        self._file.write("\n")


class HistoryError(Exception):
    """The file is not a history; the message names the line."""


def entries(path: Path) -> Iterator[Entry]:
    """Read a history. An incomplete last line is ignored. Raises HistoryError, OSError."""
    with path.open(encoding="utf-8") as file:
        for number, line in enumerate(file, 1):
            try:
                entry = json.loads(line)
            except ValueError as error:
                if not line.endswith("\n"):
                    return
                raise HistoryError(f"{path}:{number}: not JSON: {error}") from error
            if not isinstance(entry, dict) or "f" not in entry:
                raise HistoryError(f"{path}:{number}: not an entry of a history")
            yield entry


def host_of(process: str) -> str:
    """Return the host part of a client's process name."""
    return process.partition("/")[0]


def payload(value: int, size: int = 0) -> bytes:
    """Return the contents of the record with this value, at least `size` bytes long."""
    digits = b"%d" % value
    return digits if size <= len(digits) else digits + b" " + b"." * (size - len(digits) - 1)


def value_of(record: bytes | None, headers: Iterable[tuple[str, bytes | None]] = ()) -> int:
    """Return a record's value, or -1 for a record that no run has written."""
    if record is None:
        record = dict(headers).get(HEADER)
    digits = (record or b"").partition(b" ")[0]
    return int(digits) if digits.isdigit() else -1
