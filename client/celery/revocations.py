"""Stores the revocations under one prefix, and marks each task with the times that `revoked` compares them with.

Invariant: Celery's command is sent and obeyed as without this module. If storing fails, that is only a warning.
"""

import random
import threading
import time
from base64 import b64decode
from collections import deque
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from kombu import compression, serialization

from penstock.client import AccessDeniedError, PenstockError, QuotaUsage, TopicExistsError, UnknownTopicError
from penstock.client.celery import messages
from penstock.client.celery.cluster import Cluster
from penstock.client.celery.log import warn_once
from penstock.client.celery.messages import Payload
from penstock.client.celery.revocation_reader import RevocationReader
from penstock.client.celery.revoked import SINCE, Revocation, revocations_in
from penstock.client.celery.successors import running_request, since_of
from penstock.client.clock import SystemClock

STORED = "penstock_stored"
"""The property of a command that its sender has stored. The workers that hear any other store it."""
TOPIC_BYTES = 80 << 20
"""The topic keeps this much, for any length of time: more than 500,000 calls of `revoke`."""
QUOTA_PARTS = 50
"""With a quota of stored bytes, it keeps at most one of this many parts of that."""
QUOTA_SHARE = 0.8
"""It is not created beyond this share of a quota of partitions, since the program may need the rest."""
STORE_S = 5.0
"""How long a command waits until it is stored."""
MAX_UNSTORED = 10_000
"""How many commands may wait to be stored. Further ones are not."""
SPREAD_S = 0.25
"""Each worker that hears a command waits for a random part of this time, so that few of them store it."""
TICK_S = 0.002
"""After this time the clock shows another millisecond."""
_TOPIC = {"cleanup_policy": "delete", "retention_ms": None, "timestamp_type": "append"}
_CLOCK = SystemClock()


class _Command:
    """The revocations of a command, on their way to the topic."""

    def __init__(self, revocations: list[Revocation], *, is_heard: bool) -> None:
        self.revocations = revocations
        self.is_heard = is_heard
        self.due_s = time.monotonic() + is_heard * random.uniform(0, SPREAD_S)  # noqa: S311 - no secret
        self.ended = threading.Event()
        self.is_stored = False


class Revocations:
    """One process's access to the revocations. Threads may share it."""

    def __init__(self, cluster: Cluster) -> None:
        self.reader = RevocationReader(cluster)
        self._cluster = cluster
        self._topic = cluster.names.revocations
        self._has_topic = False
        self._lock = threading.Lock()
        self._unstored: deque[_Command] = deque()
        """Oldest first. A thread works on them exactly while there are any."""

    def close(self) -> None:
        """Stop reading."""
        self.reader.close()

    def on_publish(self, exchange: str, payload: Payload) -> None:
        """Mark a task, or store what a command revokes, before the message is sent."""
        if messages.is_task(payload):
            payload["properties"][SINCE] = since_of(payload["headers"], _CLOCK.wall_ms(), running_request())
        elif exchange.endswith(".pidbox") and "ticket" not in payload["headers"]:  # a reply has one
            revocations = _revocations_of(payload, exchange)
            if revocations and self._store_and_wait(_Command(revocations, is_heard=False)):
                payload["properties"][STORED] = True

    def on_command(self, revocations: list[Revocation], properties: Mapping[str, Any]) -> None:
        """Take note of revocations that a worker hears. Never waits."""
        self.reader.look()
        if not properties.get(STORED):
            self._store_soon(_Command(revocations, is_heard=True))

    def _store_and_wait(self, command: _Command) -> bool:
        """Return whether a command is stored. Once one has waited in vain, those behind it do not wait."""
        wait_s = min(STORE_S, (self._cluster.settings.publish_timeout_ms or 1000 * STORE_S) / 1000)
        if not command.ended.wait(self._store_soon(command) + wait_s - time.monotonic()):
            self._warn("the cluster does not answer in time")
        return command.is_stored

    def _store_soon(self, command: _Command) -> float:
        """Have a command stored, and return since when the oldest one waits."""
        with self._lock:
            if len(self._unstored) >= MAX_UNSTORED:
                self._warn(f"{MAX_UNSTORED:,} commands wait already")
            else:
                self._unstored.append(command)
                if len(self._unstored) == 1:
                    threading.Thread(target=self._run, name="penstock-celery-revoke", daemon=True).start()
            return self._unstored[0].due_s

    def _warn(self, why: str) -> None:
        warn_once(f"cannot store revocations in topic {self._topic!r}, so later workers may run revoked tasks: {why}")

    # -- in the thread

    def _run(self) -> None:
        has_more = True
        while has_more:
            command = self._unstored[0]
            time.sleep(max(0, command.due_s - time.monotonic()))
            try:
                command.is_stored = self._store(command)
            except PenstockError as error:
                self._warn(error.reason.name)
            with self._lock:
                self._unstored.popleft()
                has_more = bool(self._unstored)
            command.ended.set()

    def _store(self, command: _Command) -> bool:
        try:
            return self._write(command)
        except UnknownTopicError:  # somebody has deleted it
            self._has_topic = False
            return self._write(command)

    def _write(self, command: _Command) -> bool:
        self._has_topic = self._has_topic or self._make_topic()
        if not self._has_topic:
            return False
        for revocation in command.revocations:
            if not (command.is_heard and self.reader.revoked.has(revocation)):
                self._cluster.write(self._topic, revocation.encode(), partition=0)
        if command.is_heard:
            self.reader.look()
        return True

    def _make_topic(self) -> bool:
        """Create the topic if it is missing and the team's quotas allow it. Return whether it exists."""
        admin, size = self._cluster.admin, TOPIC_BYTES
        with suppress(UnknownTopicError):
            admin.describe_topic(self._topic)
            return True
        for quota in self._quotas():
            if quota.key == "partitions" and (quota.used or 0) + 1 > QUOTA_SHARE * quota.limit:
                self._warn(f"raise the quota of partitions of the prefix {quota.prefix!r}, which is nearly used up")
                return False
            if quota.key == "stored_bytes":
                size = max(1, min(size, quota.limit // QUOTA_PARTS))
        with suppress(TopicExistsError):
            admin.create_topic(self._topic, partitions=1, config=_TOPIC | {"retention_bytes": size})
        return True

    def _quotas(self) -> list[QuotaUsage]:
        try:
            return [one for one in self._cluster.admin.list_prefix_quotas() if self._topic.startswith(one.prefix)]
        except AccessDeniedError:
            return []


def _revocations_of(payload: Payload, exchange: str) -> list[Revocation]:
    """Return what a command revokes, with a time later than that of each task which this process has sent."""
    if revocations := revocations_in(_body_of(payload), exchange, 0):
        time.sleep(TICK_S)
    now_ms = _CLOCK.wall_ms()
    return [one._replace(time_ms=now_ms) for one in revocations]


def _body_of(payload: Payload) -> object:
    """Return the body that this process has just serialized, or None if only a worker can read it."""
    body, kind = payload["body"], payload.get("content-type")
    try:
        if payload["properties"].get("body_encoding") == "base64":
            body = b64decode(body)
        if method := payload["headers"].get("compression"):
            body = compression.decompress(body, method)
        return serialization.loads(body, kind, payload.get("content-encoding"), accept=[kind])
    except Exception:  # noqa: BLE001 - a program's own serializer may raise anything
        return None
