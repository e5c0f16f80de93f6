"""The part of the metadata state machine that sets the quotas of prefixes, and notes their measured usage. Pure."""

from penstock.internal.v1 import metadata_pb2 as pb
from penstock.protocol.prefix_quotas import (
    MAX_MIRROR_ORIGIN,
    MAX_PREFIXES,
    MEASURED_KEYS,
    change_problem,
    overlapping_prefix,
)
from penstock.raft.metadata.command import CommandRefused, malformed
from penstock.raft.metadata.draft import MetadataImageBuilder
from penstock.raft.metadata.prefix_quotas import PrefixQuotaInfo, PrefixQuotaTable

_NO_QUOTA = PrefixQuotaInfo({}, {})


def alter_prefix_quota(draft: MetadataImageBuilder, command: pb.AlterPrefixQuota, index: int) -> pb.MetadataResult:
    """Set and remove limits of one prefix. A limit below the usage deletes nothing: it only stops growth."""
    del index
    draft.prefix_quotas = with_change(draft.prefix_quotas, command)
    return pb.MetadataResult()


def with_change(quotas: PrefixQuotaTable, command: pb.AlterPrefixQuota) -> PrefixQuotaTable:
    """Return the table after a change. Raises CommandRefused."""
    prefix, put = command.prefix, dict(command.put)
    if problem := change_problem(prefix, put, list(command.removed)):
        raise malformed(problem)
    if len(origin := command.mirror_origin) > MAX_MIRROR_ORIGIN:
        raise malformed(f"mirror_origin has {len(origin)} characters, the limit is {MAX_MIRROR_ORIGIN}")
    former = quotas.get(prefix, _NO_QUOTA)
    if origin and former.limits and former.mirror_origin != origin:
        return quotas
    limits = {key: limit for key, limit in former.limits.items() if key not in command.removed} | put
    others = {other: quota for other, quota in quotas.items() if other != prefix}
    if not limits:
        return others
    if overlapping := overlapping_prefix(prefix, others):
        raise malformed(f"the prefix {prefix!r} overlaps {overlapping!r}, which has a quota: a name can have only one")
    if len(others) >= MAX_PREFIXES:
        raise CommandRefused(pb.REFUSAL_LIMIT, f"{MAX_PREFIXES} prefixes have quotas, which is the limit")
    noted = {key: used for key, used in former.noted.items() if key in limits}
    return others | {prefix: PrefixQuotaInfo(limits, noted, origin)}


def note_prefix_usage(draft: MetadataImageBuilder, command: pb.NotePrefixUsage, index: int) -> pb.MetadataResult:
    """Store measured usage. That of a limit which was removed meanwhile is left out."""
    del index
    quotas = dict(draft.prefix_quotas)
    for usage in command.usages:
        quota = quotas.get(usage.prefix, _NO_QUOTA)
        if usage.key in MEASURED_KEYS and usage.key in quota.limits:
            quotas[usage.prefix] = quota._replace(noted={**quota.noted, usage.key: usage.used})
    draft.prefix_quotas = quotas
    return pb.MetadataResult()
