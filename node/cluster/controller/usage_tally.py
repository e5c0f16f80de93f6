"""Adds up what the nodes report of the measured quotas, and decides what to note in the metadata (ADR 109). Pure.

There is one instance for each controller's term. It works only when a heartbeat arrives.

- A report counts only if its node knew the present live nodes and quotas, because both decide what a node counts.
- Until all live nodes have reported, the sum is a lower bound: it can stop a prefix, but it releases none.
- Nobody can measure a partition whose replicas are all down. It counts with what the sum lost when they failed.
- New transactional ids are granted in the answers to heartbeats, so that coordinators together stay within a limit.
"""

from collections import Counter
from collections.abc import Mapping
from typing import NamedTuple

from penstock.internal.v1 import controller_pb2 as controller
from penstock.internal.v1 import metadata_pb2 as pb
from penstock.protocol.prefix_quotas import QuotaKey, QuotaUsage, storing_prefix_of
from penstock.raft.metadata.image import NO_LEADER, TRANSACTIONS_TOPIC, MetadataImage
from penstock.raft.metadata.prefix_usage import measured_usages

NOTE_INTERVAL_MS = 10_000
"""Usage that has changed without crossing a limit or its warning share is noted at most this often."""
AGREEMENT_MS = 1_000
"""How long a note waits for reports of one metadata version. Others count a replica twice or not at all, if it has
just moved, or has joined or left the in-sync replicas."""
REPEAT_MS = 1_000
"""While reports and metadata stay the same, they are added up only this often."""

type _Quota = tuple[str, str]  # a prefix and a key
type _Partitions = frozenset[tuple[bytes, int]]


class _Report(NamedTuple):
    message: controller.UsageReport
    stored_bytes: dict[str, int]
    ids: dict[tuple[int, int], dict[str, int]]
    """By partition of __transactions and leader epoch, and then by prefix."""


class _Sums(NamedTuple):
    by_prefix: Counter[str]
    is_whole: bool
    """False if a part has not been reported."""


class _Total(NamedTuple):
    """The usage of a quota, and the part of it that is in partitions which nobody can measure."""

    used: int
    offline: _Partitions
    of_offline: int

    def following(self, measured: int, offline: _Partitions) -> _Total:
        """Return the next total. An offline partition that is deleted or comes back takes an equal share with it."""
        if not offline:
            of_offline = 0
        elif offline <= self.offline:
            of_offline = self.of_offline * len(offline) // len(self.offline)
        else:
            of_offline = max(0, self.used - measured)
        return _Total(measured + of_offline, offline, of_offline)


class PrefixUsageTally:
    """The usage of the measured quotas, from the last heartbeat of each live node."""

    def __init__(self) -> None:
        self._basis: tuple[dict[int, int], set[_Quota]] = ({}, set())
        """The live nodes with their epochs, and the quotas. They have been so since the version `_since`."""
        self._since = 0
        self._image: MetadataImage | None = None
        self._noted: list[QuotaUsage] = []  # of that image
        self._again_ms = 0
        self._reports: dict[int, _Report] = {}
        self._granted: dict[int, dict[str, int]] = {}
        """The new ids that each node was granted after its last report. Its next one counts those that it has used."""
        self._totals: dict[_Quota, _Total] = {}
        """The usage when all nodes had last reported."""
        self._looked_at: tuple[object, dict[str, _Partitions]] = (None, {})
        """The topics in which offline partitions were last looked for, and the result."""
        self._due_ms: dict[_Quota, int] = {}
        """Since when each quota has needed a note."""
        self._routine_ms = 0
        self._note: list[QuotaUsage] = []

    @property
    def has_note(self) -> bool:
        """Whether `take_commands` has something."""
        return bool(self._note)

    def heard(
        self, image: MetadataImage, request: controller.HeartbeatRequest, now_ms: int
    ) -> list[controller.TransactionalIdGrant]:
        """Take a heartbeat of a node's current registration. Return the answers to its wishes for new ids."""
        if image is not self._image:
            self._image, self._noted, self._again_ms = image, measured_usages(image), now_ms
            self._follow(image, self._noted)
        noted, report, former = self._noted, request.usage, self._reports.get(request.node_id)
        is_repeat = former is not None and former.message == report and not report.wanted_ids
        if not noted or (is_repeat and now_ms < self._again_ms and not self._due_ms):
            return []
        self._again_ms = now_ms + REPEAT_MS
        if self._since <= report.metadata_version <= image.version:
            ids = {(one.partition, one.leader_epoch): dict(one.ids) for one in report.coordinators}
            self._reports[request.node_id] = _Report(report, dict(report.stored_bytes), ids)
            self._granted.pop(request.node_id, None)
        else:
            report = controller.UsageReport()
        sums = {
            QuotaKey.STORED_BYTES.value: self._stored_bytes(image, noted),
            QuotaKey.TRANSACTIONAL_IDS.value: self._ids(image, noted),
        }
        self._plan(noted, sums, now_ms)
        ids_sums = sums[QuotaKey.TRANSACTIONAL_IDS]
        if not (report.wanted_ids and ids_sums.is_whole):
            return []
        return self._grant(request.node_id, report.wanted_ids, noted, ids_sums.by_prefix)

    def take_commands(self, image: MetadataImage) -> list[pb.MetadataCommand]:
        """Return the note that is due, once. If it fails, the next heartbeat makes another."""
        due, self._note = self._note, []
        usages = [
            pb.PrefixUsage(prefix=prefix, key=key, used=used or 0)
            for prefix, key, _, used in due
            if prefix in image.prefix_quotas and image.prefix_quotas[prefix].noted.get(key) != used
        ]
        return [pb.MetadataCommand(note_prefix_usage=pb.NotePrefixUsage(usages=usages))] if usages else []

    def _follow(self, image: MetadataImage, noted: list[QuotaUsage]) -> None:
        """Forget all reports if the live nodes or the quotas have changed."""
        live = {node_id: node.node_epoch for node_id, node in image.nodes.items() if not node.fenced} if noted else {}
        basis = (live, {(usage.prefix, usage.key) for usage in noted})
        if basis == self._basis:
            return
        self._basis, self._since, self._reports, self._looked_at = basis, image.version, {}, (None, {})
        self._granted = {node_id: granted for node_id, granted in self._granted.items() if node_id in live}
        self._totals = {quota: total for quota, total in self._totals.items() if quota in basis[1]}

    @property
    def _has_all_reports(self) -> bool:
        return len(self._reports) == len(self._basis[0])

    # ---- sums

    def _stored_bytes(self, image: MetadataImage, noted: list[QuotaUsage]) -> _Sums:
        sums = Counter[str]()
        for report in self._reports.values():
            sums.update(report.stored_bytes)
        if not self._has_all_reports:
            return _Sums(sums, is_whole=False)
        own = [usage for usage in noted if usage.key == QuotaKey.STORED_BYTES]
        if self._looked_at[0] is not image.topics:
            self._looked_at = (image.topics, _offline_partitions(image, [usage.prefix for usage in own]))
        return self._whole(sums, own, self._looked_at[1])

    def _ids(self, image: MetadataImage, noted: list[QuotaUsage]) -> _Sums:
        """Add up the counts of the present coordinators. A partition without a leader has none, and is offline."""
        own = [usage for usage in noted if usage.key == QuotaKey.TRANSACTIONAL_IDS]
        topic_id = image.topic_ids.get(TRANSACTIONS_TOPIC, b"")
        partitions = image.topics[topic_id].partitions if topic_id and own else ()
        sums, is_whole = Counter[str](), self._has_all_reports
        for info in partitions:
            report = self._reports.get(info.leader)
            counts = None if report is None else report.ids.get((info.partition, info.leader_epoch))
            sums.update(counts or {})
            is_whole &= counts is not None or info.leader == NO_LEADER
        if not is_whole:
            return _Sums(sums, is_whole=False)
        offline = frozenset((topic_id, info.partition) for info in partitions if info.leader == NO_LEADER)
        return self._whole(sums, own, {usage.prefix: offline for usage in own})

    def _whole(self, sums: Counter[str], noted: list[QuotaUsage], offline: Mapping[str, _Partitions]) -> _Sums:
        """Add the offline partitions to the sums of all reports."""
        for prefix, key, _, used in noted:
            former = self._totals.get((prefix, key)) or _Total(used or 0, frozenset(), 0)
            total = self._totals[prefix, key] = former.following(sums[prefix], offline.get(prefix, frozenset()))
            sums[prefix] = total.used
        return _Sums(sums, is_whole=True)

    # ---- new transactional ids

    def _grant(
        self, node_id: int, wanted: Mapping[str, int], noted: list[QuotaUsage], counts: Counter[str]
    ) -> list[controller.TransactionalIdGrant]:
        grants = []
        for prefix, key, limit, _ in noted:
            if key == QuotaKey.TRANSACTIONAL_IDS and prefix in wanted:
                used = counts[prefix] + sum(granted.get(prefix, 0) for granted in self._granted.values())
                count = max(0, min(wanted[prefix], limit - used))
                grants.append(controller.TransactionalIdGrant(prefix=prefix, count=count, used=counts[prefix]))
        self._granted[node_id] = {grant.prefix: grant.count for grant in grants}
        return grants

    # ---- notes

    def _plan(self, noted: list[QuotaUsage], sums: Mapping[str, _Sums], now_ms: int) -> None:
        changed, due_ms = {}, {}
        for old in noted:
            by_prefix, is_whole = sums[old.key]
            used = by_prefix[old.prefix]
            if used == old.used or not (is_whole or used > (old.used or 0)):
                continue
            new, quota = old._replace(used=used), (old.prefix, old.key)
            is_crossing = _marks_passed(new) != _marks_passed(old)
            if is_crossing or (is_whole and (old.used is None or now_ms >= self._routine_ms)):
                due_ms[quota] = self._due_ms.get(quota, now_ms)
            if is_crossing or is_whole:
                changed[quota] = new
        self._due_ms = due_ms
        if len({report.message.metadata_version for report in self._reports.values()}) == 1:
            self._note = list(changed.values()) if due_ms else []
        else:
            self._note = [changed[quota] for quota, at_ms in due_ms.items() if now_ms >= at_ms + AGREEMENT_MS]
        if self._note:
            self._routine_ms = now_ms + NOTE_INTERVAL_MS


def _marks_passed(usage: QuotaUsage) -> tuple[bool, bool, bool]:
    return usage.is_near, usage.is_reached, usage.is_at_hard_limit


def _offline_partitions(image: MetadataImage, prefixes: list[str]) -> dict[str, _Partitions]:
    """Return, by prefix, the partitions that have no replica on a live node."""
    live = {node_id for node_id, node in image.nodes.items() if not node.fenced}
    found: dict[str, list[tuple[bytes, int]]] = {}
    for topic in image.topics.values() if len(live) < len(image.nodes) else ():
        if not topic.internal and (prefix := storing_prefix_of(topic.name, prefixes)) is not None:
            for info in topic.partitions:
                if live.isdisjoint(info.replicas):
                    found.setdefault(prefix, []).append((topic.topic_id, info.partition))
    return {prefix: frozenset(partitions) for prefix, partitions in found.items()}
