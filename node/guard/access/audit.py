"""The audit log: who changed what, and who was refused, as a line of JSON each.

Only its owner can read the file. When it is full it is renamed, and the oldest is deleted. It never contains passwords,
tokens or records: only users, addresses, calls, the names of resources, settings, and what `audit_details` says of a
change. A refusal that is repeated within a minute is only counted.
"""

import json
import logging
import os
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from dataclasses import dataclass, field
from datetime import UTC, datetime
from itertools import takewhile
from pathlib import Path
from typing import IO, Any

from google.protobuf.message import Message

from penstock.node.guard.access.audit_details import DESCRIPTIONS, Detail, in_doubt, settings_of
from penstock.node.guard.access.authorizer import CallerPermissions
from penstock.node.guard.access.call_rules import CLUSTER_NAME
from penstock.node.guard.access.decisions import RequiredPermission
from penstock.node.guard.access.identity import CallerIdentity
from penstock.protocol.bearer import without_tokens
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import MetadataImage
from penstock.v1.access_service_pb2 import OPERATION_ALTER, RESOURCE_TYPE_CLUSTER

_log = logging.getLogger("penstock.node.guard.access.audit")

MAX_FILE_BYTES = 64 * 1024 * 1024
KEPT_FILES = 5
REPEATED_MS = 60_000
MAX_REMEMBERED = 10_000
"""The maximum number of distinct refusals whose repetitions are counted."""
MAX_UNKNOWN = 1_000
"""How many distinct refusals of unauthenticated callers are logged per REPEATED_MS.

Further ones are only counted, so that such callers cannot push all other lines out of the files.
"""
MAX_NEEDS = 100
"""The maximum number of resources in one line."""
MAX_DETAILS = 20_000
"""The maximum number of details in one line: as many as a cluster has ACLs. Further ones are counted."""
MAX_USER_DETAILS = 100
"""The same for a caller who may not alter the cluster. Else a few calls would push all other lines out of the files."""


class AuditLog:
    """The audit log's file, with changes and refusals. `wall_ms` returns the time. Loop thread only."""

    def __init__(self, path: Path, wall_ms: Callable[[], int]) -> None:
        """Open the file, or create it. Raises OSError."""
        self._path = path
        self._wall_ms = wall_ms
        self._file = self._open()
        self._recent_refusals: dict[tuple[object, ...], tuple[int, int]] = {}  # refusal -> first time, count
        self._unknown = (0, 0)  # for MAX_UNKNOWN: when the period began, and how many distinct refusals it has had
        self.failure = ""
        """What went wrong with the last line, or "" if nothing did. Health reports it."""

    def _open(self) -> IO[bytes]:
        descriptor = os.open(self._path, os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC, 0o600)
        return os.fdopen(descriptor, "ab", buffering=0)

    def close(self) -> None:
        """Write the pending counts of repeated refusals, and close the file."""
        for key, (_, count) in self._recent_refusals.items():
            self._repeated(key, count)
        self._file.close()

    def changed(self, identity: CallerIdentity, event: str, fields: Mapping[str, object]) -> None:
        """Log an administrative call."""
        self._write({"event": event, **_who(identity), **fields})

    def refused(self, identity: CallerIdentity, need: RequiredPermission, call: str) -> None:
        """Log that a caller was denied a permission."""
        self._refusal((identity.user, identity.host, call, str(need)))

    def unknown(self, host: str, call: str, why: str) -> None:
        """Log that a caller failed to authenticate. `why` must not quote its credentials: see `logged_text`."""
        key, now_ms = ("", host, call, why), self._wall_ms()
        if key not in self._recent_refusals:
            since_ms, count = self._unknown
            self._unknown = (since_ms, count + 1) if since_ms <= now_ms < since_ms + REPEATED_MS else (now_ms, 1)
            if self._unknown[1] > MAX_UNKNOWN:
                key = ("", "", "", "too many different refusals to write each")
        self._refusal(key)

    def _refusal(self, key: tuple[object, ...]) -> None:
        """Log or count a refusal. `key` is user, host, call, and the missing permission or why the login failed."""
        now_ms = self._wall_ms()
        since_ms, count = self._recent_refusals.get(key, (0, 0))
        if since_ms <= now_ms < since_ms + REPEATED_MS:
            self._recent_refusals[key] = since_ms, count + 1
            return
        self._repeated(key, count)
        if len(self._recent_refusals) >= MAX_REMEMBERED:
            self._recent_refusals.clear()
        self._recent_refusals[key] = now_ms, 0
        self._write(_refusal_line(key))

    def _repeated(self, key: tuple[object, ...], count: int) -> None:
        if count:
            self._write({**_refusal_line(key), "repeated": count})

    def _write(self, fields: dict[str, Any]) -> None:
        time = datetime.fromtimestamp(self._wall_ms() / 1000, UTC).isoformat(timespec="milliseconds")
        line = json.dumps({"time": time.replace("+00:00", "Z"), **fields}, ensure_ascii=False) + "\n"
        line = without_tokens(line)  # a caller may give a token by mistake as any name
        failure = ""
        try:
            try:
                self._rotate()
            except OSError as error:
                if os.fstat(self._file.fileno()).st_nlink == 0:  # The open file was deleted, so nobody could read it.
                    raise
                # The open file takes the line, and grows beyond its limit.
                failure = f"cannot rotate the audit log {self._path}: {error.strerror}"
            self._append(line.encode("utf-8", "backslashreplace"))
        except OSError as error:
            failure = f"has lost lines of the audit log {self._path}: {error.strerror}"
        if failure and failure != self.failure:
            _log.error("this node %s", failure)
        self.failure = failure

    def _append(self, line: bytes) -> None:
        """Write a whole line, or raise OSError. A part that was written is removed, so it spoils no later line."""
        written = 0
        try:
            while written < len(line):
                written += self._file.write(line[written:])
        except OSError:
            if written:
                with suppress(OSError):
                    self._file.truncate(self._file.tell() - written)
            raise

    def _rotate(self) -> None:
        """Begin a new file if the open one is full, or has been moved away.

        If a step fails, the next line tries again, and no step that was done is repeated.
        """
        opened = os.fstat(self._file.fileno())
        with suppress(FileNotFoundError):
            if os.path.samestat(opened, self._path.stat()):
                if opened.st_size < MAX_FILE_BYTES:
                    return
                files = [self._path.with_name(f"{self._path.name}.{number}") for number in range(1, KEPT_FILES + 1)]
                moved = list(takewhile(Path.exists, [self._path, *files[:-1]]))
                for source, target in reversed(list(zip(moved, files, strict=False))):
                    source.replace(target)
        old_file, self._file = self._file, self._open()
        old_file.close()


class ChangesOnlyAuditLog(AuditLog):
    """An audit log that has only changes: without access control nothing is refused."""

    def refused(self, identity: CallerIdentity, need: RequiredPermission, call: str) -> None:
        """Do nothing."""

    def unknown(self, host: str, call: str, why: str) -> None:
        """Do nothing."""


class NoAuditLog:
    """An audit log that writes nothing."""

    failure = ""

    def close(self) -> None:
        """Do nothing."""

    def changed(self, identity: CallerIdentity, event: str, fields: Mapping[str, object]) -> None:
        """Do nothing."""

    def refused(self, identity: CallerIdentity, need: RequiredPermission, call: str) -> None:
        """Do nothing."""

    def unknown(self, host: str, call: str, why: str) -> None:
        """Do nothing."""


# ---- the line of a change
#
# `audited` wraps the call, and the code that makes the change adds to the line with the other functions. Outside such a
# call they do nothing.


@dataclass(slots=True)
class _ChangeNotes:
    """What is known so far about the change that a call makes."""

    settings: list[Detail] = field(default_factory=list)
    details: list[Detail] = field(default_factory=list)
    fields: dict[str, object] = field(default_factory=dict)
    """Further fields of the line."""
    is_written: bool = False
    """A task that the call has started may outlive it, and keeps its context."""


_NOTES: ContextVar[_ChangeNotes | None] = ContextVar("notes", default=None)


def _notes() -> _ChangeNotes | None:
    notes = _NOTES.get()
    return None if notes is None or notes.is_written else notes


@contextmanager
def audited(
    audit: AuditLog | NoAuditLog, caller: CallerPermissions, needs: Iterable[RequiredPermission], *, is_dry_run: bool
) -> Iterator[None]:
    """Wrap an administrative call, and log its result. A denial is logged when raised, so it gets no line here.

    The exception is a call that had changed something before it was denied.
    """
    outcome, notes = Reason.OUTCOME_UNKNOWN.name, _ChangeNotes()
    _NOTES.set(notes)
    # This is decided first, because the call may take its own caller's right.
    most = MAX_DETAILS if caller.may(OPERATION_ALTER, RESOURCE_TYPE_CLUSTER, CLUSTER_NAME) else MAX_USER_DETAILS
    try:
        yield
        outcome = "ok"
    except PenstockError as error:
        outcome = error.reason.name
        raise
    finally:
        notes.is_written = True
        if outcome != Reason.ACCESS_DENIED.name or notes.details:
            resources = [str(need) for _, need in zip(range(MAX_NEEDS), needs, strict=False)]
            fields: Detail = {"call": caller.call, "resources": resources, "settings": notes.settings}
            fields["outcome"] = outcome
            fields["details"] = notes.details[:most]
            if len(notes.details) > most:
                fields["more_details"] = len(notes.details) - most
            audit.changed(caller.identity, "dry run" if is_dry_run else "change", fields | notes.fields)


async def described[Response](request: Message, image: MetadataImage, answer: Awaitable[Response]) -> Response:
    """Await the answer to a request, and add what it has changed to the line. `image` is from before the request."""
    describe, notes = DESCRIPTIONS.get(type(request)), _notes()
    if describe is None or notes is None:
        return await answer
    response = None
    try:
        with _unless_answered(notes, lambda: describe(request, None, image)):
            response = await answer
    finally:
        notes.settings.extend(settings_of(request, response, image))
    notes.details.extend(describe(request, response, image))
    return response


@contextmanager
def noting(*details: Detail) -> Iterator[None]:
    """Wrap a change that has no request for `described`, and add its details to the line unless it is refused."""
    notes = _notes() or _ChangeNotes()
    with _unless_answered(notes, lambda: details):
        yield
    notes.details.extend(details)


@contextmanager
def _unless_answered(notes: _ChangeNotes, asked: Callable[[], Iterable[Detail]]) -> Iterator[None]:
    """Note what was asked for if the change ends so that it may have happened, as when its caller disconnects."""
    try:
        yield
    except BaseException as error:
        notes.details.extend(in_doubt(asked(), error if isinstance(error, PenstockError) else None))
        raise


def note_settings(old: Mapping[str, object], new: Mapping[str, object], **whose: str | None) -> None:
    """Add settings to the line. Pass only validated ones: others may be secrets.

    `whose` names what they belong to, and becomes fields of each entry.
    """
    if (notes := _notes()) is not None:
        named = {kind: name for kind, name in whose.items() if name is not None}
        for name, value in new.items():
            notes.settings.append({"name": name, **named, **({"old": old[name]} if name in old else {}), "new": value})


def note_forwarding(node_id: int) -> None:
    """Add to the line that the call is passed on to this node."""
    if (notes := _notes()) is not None:
        notes.fields["forwarded_to"] = node_id


def note_refusal(reason: Reason) -> None:
    """Give the line this outcome, for a handler that answers with an error's code instead of raising it."""
    if (notes := _notes()) is not None:
        notes.fields["outcome"] = reason.name


def _who(identity: CallerIdentity) -> dict[str, str]:
    token = {"token_id": identity.token_id} if identity.token_id else {}
    return {"user": identity.user, "host": identity.host, "method": identity.method, **token}


def _refusal_line(key: tuple[object, ...]) -> dict[str, Any]:
    user, host, call, what = key
    if user:
        return {"event": "refusal", "user": user, "host": host, "call": call, "needs": what}
    return {"event": "unknown caller", "host": host, "call": call, "why": what}
