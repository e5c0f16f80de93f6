"""Takes the small calls of GetKeys in lists, where an earlier call has passed the interceptors for them (ADR 37).

A read has no effect, so it can begin again. A call is answered here only if its round has a small, plain answer for it,
and its cached authorization still holds then. Every other one is served alone. Loop thread only.
"""

from functools import partial
from typing import Any

from google.protobuf.message import DecodeError

from penstock.node.guard.access.authorizer import CallerPermissions
from penstock.node.guard.access.guard import AccessGuard
from penstock.node.guard.quotas.meter import QuotaManager
from penstock.node.guard.quotas.rules import CONSUMED
from penstock.node.network.loop_grpc.whole_calls import MAX_BYTES, ListedCall
from penstock.node.process.clock import loop_s
from penstock.node.process.counters import GRPC
from penstock.node.requests.keys.reader import Findings, KeyReader, Scope
from penstock.node.requests.keys.rounds import Outcome
from penstock.node.requests.locator import PartitionLocator
from penstock.node.services.records.fast_path import MAX_OBJECTS, CachedAuthorization, FastPath
from penstock.v1.key_service_pb2 import GetKeysRequest

METHOD = "/penstock.v1.KeyService/GetKeys"
GROUP_CALLS = 100
"""The most calls that join a round as one."""
_COUNTED_AS = GRPC, "GetKeys"

type _Group = dict[ListedCall, list[bytes]]
"""The calls of one turn for one topic that have not left, with their keys."""


class KeyReadFastPath(FastPath[CallerPermissions]):
    """The fast path of GetKeys."""

    def __init__(
        self,
        reader: KeyReader,
        locator: PartitionLocator,
        quotas: QuotaManager,
        guard: AccessGuard | None,
        most_objects: int,
    ) -> None:
        """`most_objects` is the node's limit for any request."""
        super().__init__(METHOD, CONSUMED, lambda permissions: permissions, locator, quotas, guard)
        self._reader, self._most_keys = reader, min(most_objects, MAX_OBJECTS)

    def note_size(self, request: GetKeysRequest, response: bytes, context: Any) -> None:
        """Take a topic out of a cached authorization if its records are too large, so that none is read twice."""
        if len(response) > MAX_BYTES and (authorization := getattr(context, "authorization", None)) is not None:
            authorization.grants.pop(request.topic, None)

    def take(self, calls: list[ListedCall]) -> None:
        """Let the calls of one turn join the next rounds of their topics."""
        groups: dict[tuple[str, int | None], _Group] = {}
        basis, now_s = self._valid_basis(), loop_s()
        for listed in calls:
            authorization = listed.authorization
            try:
                request = GetKeysRequest.FromString(listed.message)
            except DecodeError:
                listed.serve_alone()
                continue
            topic, keys = request.topic, request.keys[:]
            is_authorized = (
                authorization.basis is basis and now_s < authorization.until_s and topic in authorization.grants
            )
            if not (is_authorized and 0 < len(keys) <= self._most_keys):
                listed.serve_alone()
                continue
            place = topic, request.partition if request.HasField("partition") else None
            group = groups.setdefault(place, {})
            group[listed], listed.on_leave = keys, partial(group.__delitem__, listed)
            if len(group) == GROUP_CALLS:
                self._join(*place, groups.pop(place))
        for place, group in groups.items():
            self._join(*place, group)

    def _valid_basis(self) -> object:
        return None if self._quotas.measures else self._current_basis()

    def _join(self, topic: str, partition: int | None, group: _Group) -> None:
        scope, keys = Scope(self._locator.image.topic_ids[topic], partition), [*group.values()]
        self._locator.counters.running[_COUNTED_AS] += len(keys)
        outcome = self._reader.join(scope, [key for asked in keys for key in asked])
        outcome.add_done_callback(partial(self._answer, topic, group, len(keys)))

    def _answer(self, topic: str, group: _Group, count: int, outcome: Outcome[Findings]) -> None:
        findings, basis, counters = outcome.result(), self._valid_basis(), self._locator.counters
        counters.running[_COUNTED_AS] -= count
        for listed, keys in list(group.items()):
            authorization, response = listed.authorization, None
            if (
                isinstance(findings, Findings)
                and authorization.basis is basis
                and self._has_login(authorization, topic)
            ):
                response = findings.response_for(keys)
            if response is not None and len(response) <= MAX_BYTES:  # its memory is not counted
                counters.requests[_COUNTED_AS] += 1
                listed.respond(response)
            else:
                listed.on_leave = None
                listed.serve_alone()

    def _has_login(self, authorization: CachedAuthorization[CallerPermissions], topic: str) -> bool:
        if self._guard is None:
            return True
        if topic not in authorization.grants:
            return False
        permissions = authorization.grants[topic]
        return permissions is None or self._guard.reauthorizer.void_credentials(permissions) is None
