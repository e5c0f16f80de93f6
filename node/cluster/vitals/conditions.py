"""The health conditions of a node: each `of_...` function turns measurements into conditions with messages. Pure."""

import datetime as dt
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import partial
from typing import NamedTuple

from penstock.node.cluster.clock_trust import ClockSkewDetector
from penstock.node.cluster.vitals.slowness import EventLoopLagDetector, SlowDiskDetector
from penstock.node.network.tls.credentials import CertificateStatus
from penstock.protocol import limits
from penstock.protocol.certificate import problem_of_time
from penstock.protocol.count_limits import RELIEF_PERCENT, WARNING_PERCENT, Count, CountLimit
from penstock.protocol.health_advice import worded
from penstock.raft.metadata.image import ConsumerGroupMetadata, MetadataImage
from penstock.v1.cluster_service_pb2 import DamagedRange

NOTICE = dt.timedelta(days=30)
"""How long before its expiry a certificate or token causes a warning."""
NOTICE_SHARE = 0.2
"""The warning lasts at most this share of its life: tools renew short ones when a third is left."""
FILES_SHARE = 0.8
"""The share of the open-file limit at which a warning is raised."""
STILL_REACHED_PERCENT = 98
"""A limit that was reached is reported as reached until the count falls below this share of it."""
NAMED_PARTITIONS, FAILING_FILES, HOUR_MS = 20, 3, 3_600_000
"""At most NAMED_PARTITIONS damaged partitions are reported. Damage in FAILING_FILES files a day means a bad disk."""


class HealthCondition(NamedTuple):
    """Something that is wrong with a node."""

    reason: str
    """The code of its kind, such as DISK_SLOW."""
    message: str
    file: str = ""
    """The file that the condition is about, if any."""
    is_problem: bool = False
    """Whether the condition makes the cluster unhealthy. Otherwise it is a warning."""
    limit: str = ""
    """The limit that the condition is about, if any."""
    queue: str = ""
    """The queue that the condition is about, if any."""
    unreported_ms: int = 0
    """How long the condition holds before it is first reported."""
    about: tuple[tuple[str, str], ...] = ()
    """Extra values for the advice text. A `node_id` among them replaces that of the reporting node."""
    details: Mapping[str, str] = frozendict()
    """The values from which the message was made."""


def condition(reason: str, **facts: object) -> HealthCondition:
    """Return a warning in the words of its row in `health_advice.CONDITIONS`."""
    message, details = worded(reason, **facts)
    return HealthCondition(reason, message, details=details)


def of_pace(node_id: int, loop: EventLoopLagDetector, disk: SlowDiskDetector) -> Iterator[HealthCondition]:
    """Yield conditions for a slow event loop or disk."""
    if disk.is_slow:
        yield condition("DISK_SLOW", node_id=node_id, figures=disk.text())
    if loop.is_slow:
        yield condition("BROKER_OVERLOADED", node_id=node_id, figures=loop.text())


def of_reads(node_id: int, slow_ms: int) -> Iterator[HealthCondition]:
    """Yield a condition if reads are slow. `slow_ms` is how long they take then, or else 0."""
    if slow_ms:
        yield condition("DISK_SLOW", node_id=node_id, figures=f"a read has taken {slow_ms / 1000:.1f} s")


def of_clock(node_id: int, trust: ClockSkewDetector) -> Iterator[HealthCondition]:
    """Yield what is wrong with the wall clock."""
    if trust.ahead_ms:
        side = "ahead of" if trust.ahead_ms > 0 else "behind"
        text = f"is {span_text(dt.timedelta(milliseconds=abs(trust.ahead_ms)))} {side} those of most brokers"
    elif trust.has_jumped:
        text = "has jumped, and is trusted again when it has been right for 10 minutes"
    elif trust.is_unconfirmed:
        text = "is confirmed by no majority: the other brokers are down, or their clocks differ"
    else:
        return
    yield condition("CLOCK_OFF", node_id=node_id, state=text)


def of_certificates(node_id: int, files: Iterable[CertificateStatus], now: dt.datetime) -> Iterator[HealthCondition]:
    """Yield conditions for certificates that expire soon, have expired, are unsuitable, or are new and unusable."""
    for status in files:
        for one in _of_certificate(node_id, status, now):
            yield one._replace(file=one.details["file"], is_problem=one.reason == "CERTIFICATE_ENDED")


def _of_certificate(node_id: int, status: CertificateStatus, now: dt.datetime) -> Iterator[HealthCondition]:
    of_own = partial(condition, node_id=node_id, file=next(iter(status.validities)))  # the CA's come after the node's
    # `further` has the certificates of the chain that not every client needs, by their position in the file.
    for number, (begins, ends) in (status.further or {}).items():
        if _ends_soon(begins, ends, now):
            verb = "ended" if ends <= now else "ends"
            yield of_own("CERTIFICATE_ENDS", case="chain", number=number, ends=verb, day=day_text(ends))
    for path, (begins, ends) in status.validities.items():
        of_file = partial(condition, node_id=node_id, file=path)
        if ends <= now:
            yield of_file("CERTIFICATE_ENDED", day=day_text(ends))
        elif problem := problem_of_time(begins, ends, now):
            yield of_file("CERTIFICATE_ENDED", case="early", state=problem)
        elif _ends_soon(begins, ends, now):
            yield of_file("CERTIFICATE_ENDS", left=span_text(ends - now), day=day_text(ends))
    if status.flaw:  # why some clients or nodes refuse the certificate in use
        yield of_own("CERTIFICATE_UNSUITABLE", flaw=status.flaw)
    if status.refusal:  # why changed files cannot be used
        yield of_own("CERTIFICATE_UNUSABLE", why=status.refusal)


def _ends_soon(begins: dt.datetime, ends: dt.datetime, now: dt.datetime) -> bool:
    return (ends - now).total_seconds() <= notice_s((ends - begins).total_seconds())


def notice_s(life_s: float) -> float:
    """Return how long before its end a certificate or token with this lifetime causes a warning."""
    return min(NOTICE.total_seconds(), NOTICE_SHARE * life_s)


def of_files(node_id: int, opened: int, limit: int) -> Iterator[HealthCondition]:
    """Yield a condition if the process is close to its limit of open files and connections."""
    if 0 < FILES_SHARE * limit <= opened:
        yield condition("FILES_RUN_OUT", node_id=node_id, opened=opened, most=limit)


def of_refusals(node_id: int, latest: str) -> Iterator[HealthCondition]:
    """Yield a condition if the node keeps refusing connections. `latest` is the latest refusal then, or else empty."""
    if latest:
        yield condition("CONNECTIONS_REFUSED", node_id=node_id, why=latest)


def of_damage(
    node_id: int, ranges: Iterable[DamagedRange], under_way: Iterable[DamagedRange] = ()
) -> Iterator[HealthCondition]:
    """Yield a problem for each partition whose repair has failed or is `under_way`, those with lost records first."""
    by_partition: dict[tuple[str, int], list[DamagedRange]] = {}
    for one in sorted((one for one in ranges if one.why_unrepaired), key=lambda one: not one.lost):
        by_partition.setdefault((one.topic, one.partition), []).append(one)
    for one in under_way:
        by_partition.setdefault((one.topic, one.partition), [one])
    among = f" (one of {len(by_partition)} such partitions)" * (len(by_partition) > NAMED_PARTITIONS)
    for (topic, index), (one, *more) in list(by_partition.items())[:NAMED_PARTITIONS]:
        facts = {"node_id": node_id, "topic": topic, "partition": index, "first": one.start_offset, "among": among}
        if one.why_unrepaired:
            facts |= {"last": one.end_offset - 1, "file": one.file, "why": one.why_unrepaired}
            facts["more"] = f" and {len(more)} more ranges" * bool(more)
        if one.only_outdated_copy or not one.why_unrepaired:
            facts["case"] = "outdated" if one.only_outdated_copy else "repairing"
        about = (("replica", f"{topic}/{index}"), ("topic", topic), ("partition", str(index)))
        yield condition("RECORDS_LOST" if one.lost else "REPLICA_DAMAGED", **facts)._replace(
            is_problem=True, about=about
        )


def of_wear(node_id: int, ages_ms: Iterable[int], unchecked_ms: int, interval_ms: int) -> Iterator[HealthCondition]:
    """Yield conditions if disk damage is frequent, or was not checked for. `ages_ms` has the age of each finding."""
    if (count := sum(age_ms < 24 * HOUR_MS for age_ms in ages_ms)) >= FAILING_FILES:
        yield condition("DISK_FAILING", node_id=node_id, files=count)
    if interval_ms and unchecked_ms > max(2 * interval_ms, HOUR_MS):
        yield condition("STORE_UNCHECKED", node_id=node_id, span=span_text(dt.timedelta(milliseconds=unchecked_ms)))


def of_segments(node_id: int, refusal: str) -> Iterator[HealthCondition]:
    """Yield why the store can write no segments, if it cannot."""
    if refusal:
        yield condition("SEGMENTS_REFUSED", node_id=node_id, why=refusal)


def of_key_indexes(node_id: int, troubled: Sequence[tuple[str, int, str]]) -> Iterator[HealthCondition]:
    """Yield a condition for indexes of keys that fail or stay behind: each with partition, lag and cause, if any."""
    if troubled:
        partition, lag, cause = max(troubled, key=lambda one: (bool(one[2]), one[1]))
        more = f" (and {len(troubled) - 1} more)" if len(troubled) > 1 else ""
        why = cause or "it is still being made, or records arrive faster"
        yield condition("KEY_INDEX_BEHIND", node_id=node_id, index=f"partition {partition}{more}", lag=lag, why=why)


def of_reserve(node_id: int, *, is_used_up: bool) -> Iterator[HealthCondition]:
    """Yield a condition if the store is full and has no reserve left."""
    if is_used_up:
        yield condition("STORE_RESERVE_USED_UP", node_id=node_id)


def of_audit_log(node_id: int, failure: str) -> Iterator[HealthCondition]:
    """Yield what went wrong with the last line of the audit log, if anything did."""
    if failure:
        yield condition("AUDIT_LOG_FAILING", node_id=node_id, failure=failure)


def of_web_tokens(node_id: int, *, may_make_tokens: bool) -> Iterator[HealthCondition]:
    """Yield a condition if each caller with a JSON Web Token may make one of the cluster's own tokens."""
    if may_make_tokens:
        yield condition("JWT_MAKES_TOKENS", node_id=node_id)


def of_metrics(node_id: int, left_out: Mapping[str, int]) -> Iterator[HealthCondition]:
    """Yield a condition if things have no metrics. `left_out` has their numbers by kind, such as groups."""
    if things := " and ".join(f"{count} of its {kind}" for kind, count in left_out.items() if count):
        yield condition("METRICS_LEFT_OUT", node_id=node_id, things=things)


def of_removed_groups(node_id: int, count: int, last: str, limit: str) -> Iterator[HealthCondition]:
    """Yield the condition for groups that were evicted with their offsets. `limit` names what was reached."""
    yield condition("GROUPS_REMOVED", node_id=node_id, count=count, last=repr(last), full=limit)


def of_count(count: Count, former: str) -> Iterator[HealthCondition]:
    """Yield a condition if a count is near or at its limit. `former` is the reason that it had last, if any.

    Each condition ends at a lower threshold than it begins at, so a count that wavers is reported once.
    """
    stops_programs = count.limit.stops_programs and not count.may_evict
    if stops_programs and count.reaches(STILL_REACHED_PERCENT if former == "LIMIT_REACHED" else 100):
        yield HealthCondition("LIMIT_REACHED", str(count), is_problem=True, limit=count.limit.label)
    elif count.reaches(RELIEF_PERCENT if former else WARNING_PERCENT):
        yield HealthCondition("LIMIT_NEAR", str(count), limit=count.limit.label)


def day_text(time: dt.datetime) -> str:
    """Return a time in UTC as messages name it."""
    return f"{time:%Y-%m-%d %H:%M} UTC"


def span_text(time: dt.timedelta) -> str:
    """Return a duration in its largest unit."""
    seconds = time.total_seconds()
    for unit, size in (("days", 86_400), ("hours", 3_600), ("minutes", 60)):
        if seconds >= 1.98 * size:  # not "120 minutes" for a measurement that is a little short
            return f"{round(seconds / size)} {unit}"
    return f"{seconds:.0f} s"


# ---- Counts that have a limit. Of many counts with the same limit, only the highest is reported.


def highest(limit: CountLimit, most: int, kind: str, counts: Iterable[tuple[int, str]]) -> Count:
    """Return the highest of some named counts. `kind` says what they belong to, such as groups or users."""
    used, name = max(counts, default=(0, ""))
    return Count(limit, used, most, f"{kind} {name!r}")


def of_metadata(image: MetadataImage, idle_since_ms: int = 0) -> Iterator[Count]:
    """Yield the counts that are the same on all nodes. A group that is empty since `idle_since_ms` may be evicted."""
    schemas, users = image.schemas, image.access.users
    has_idle = any(not one.members and 0 < one.emptied_ms <= idle_since_ms for one in image.groups.values())
    yield Count(CountLimit.GROUPS, len(image.groups), limits.MAX_GROUPS, may_evict=has_idle)
    yield Count(CountLimit.QUEUES, len(image.queues), limits.MAX_QUEUES)
    yield Count(CountLimit.SUBJECTS, len(schemas.subjects), limits.MAX_SCHEMA_SUBJECTS)
    yield Count(CountLimit.SCHEMA_VERSIONS, schemas.versions, limits.MAX_SCHEMA_VERSIONS)
    yield Count(CountLimit.SCHEMA_BYTES, schemas.stored_bytes, limits.MAX_SCHEMAS_BYTES)
    versions = ((len(subject.versions), name) for name, subject in schemas.subjects.items())
    yield highest(CountLimit.SUBJECT_VERSIONS, limits.MAX_SUBJECT_VERSIONS, "subject", versions)
    yield Count(CountLimit.USERS, len(users), limits.MAX_USERS)
    tokens = ((len(user.tokens), name) for name, user in users.items())
    yield highest(CountLimit.USER_TOKENS, limits.MAX_USER_TOKENS, "user", tokens)
    yield Count(CountLimit.ACLS, len(image.access.acls), limits.MAX_ACLS)
    yield Count(CountLimit.QUOTAS, len(image.quotas), limits.MAX_QUOTAS)


def of_groups(groups: Sequence[ConsumerGroupMetadata]) -> Iterator[Count]:
    """Yield the highest number of members, and of assigned partitions, among these groups."""
    busy = [group for group in groups if group.members]
    members = ((len(group.members), group.group_id) for group in busy)
    yield highest(CountLimit.GROUP_MEMBERS, limits.MAX_GROUP_MEMBERS, "group", members)
    partitions = ((sum(len(one.target) for one in group.members.values()), group.group_id) for group in busy)
    yield highest(CountLimit.GROUP_PARTITIONS, limits.MAX_GROUP_PARTITIONS, "group", partitions)
