"""What must hold of the logs, given what programs were told and what the commands have said. Pure."""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple

from tests.suites.applications.judge import complaint
from tests.suites.second_site.events import ORDERS, PARCELS, Ack, Partition

Logs = Mapping[Partition, Mapping[int, str]]
"""The values, by offset."""


class Statement(NamedTuple):
    """What a command has said of a partition."""

    end: int
    """Records from this offset on may be missing."""
    complete_ns: int | None
    """But none that was acknowledged before this time. None: it does not say."""

    def excuses(self, ack: Ack) -> bool:
        """Return whether this record was reported as possibly missing."""
        return ack.offset >= self.end and (self.complete_ns is None or ack.time_ns >= self.complete_ns)


class LostSite(NamedTuple):
    """What `promote --force` has said, and the logs that the site had when it came back."""

    stated: Mapping[Partition, Statement]
    logs: Logs


def absent(acks: Iterable[Ack], logs: Logs) -> list[Ack]:
    """Return the records that are not where they were acknowledged."""
    return [one for one in acks if logs[one.partition].get(one.offset) != one.value]


def unreported(acks: Iterable[Ack], final: Logs, lost: Sequence[LostSite]) -> list[str]:
    """Complain of missing records, except those that a lost site has and its promotion has reported."""
    missing = [
        one
        for one in absent(acks, final)
        if not any(not absent([one], site.logs) and site.stated[one.partition].excuses(one) for site in lost)
    ]
    return complaint("acknowledged, missing and not reported", missing)


def values(logs: Logs, topic: str) -> list[str]:
    """Return those of a topic."""
    return [value for (name, _), log in logs.items() if name == topic for value in log.values()]


def without_output(final: Logs, client: str) -> list[str]:
    """Complain of orders for which a client's program has left no parcel."""
    parcels = set(values(final, PARCELS))
    return complaint("lack a parcel", [one for one in values(final, ORDERS) if f"{client}:{one}" not in parcels])


def skipped(final: Logs, handled: set[str]) -> list[str]:
    """Complain of orders that a group or a queue has got at neither site."""
    return complaint("skipped", [one for one in values(final, ORDERS) if one not in handled])


def repeated(final: Logs, lost: Sequence[LostSite]) -> list[str]:
    """Complain of what was written twice with no loss between. An order that is there twice may have two parcels."""
    copies: Counter[str] = Counter()
    for logs in (final, *(site.logs for site in lost)):
        copies |= Counter(values(logs, ORDERS))
    twice = [
        value
        for (_, topic, value), count in Counter(_by_losses(final, lost)).items()
        if count > (1 if topic == ORDERS else max(1, copies[value.partition(":")[2]]))
    ]
    return complaint("repeated", twice)


def _by_losses(final: Logs, lost: Sequence[LostSite]) -> Iterator[tuple[int, str, str]]:
    """Yield for each record how many losses came before it, its topic and its value."""
    for partition, log in final.items():
        for offset, value in log.items():
            yield sum(offset >= site.stated[partition].end for site in lost), partition[0], value
