"""Names what a node has noticed of itself, and says it in words. Pure."""

import datetime as dt
from collections.abc import Iterable, Iterator
from typing import NamedTuple

from penstock.node.cluster.clock_trust import ClockTrust
from penstock.node.cluster.vitals.pace import DiskPace, LoopPace
from penstock.node.network.tls.files import InUse

NOTICE = dt.timedelta(days=30)
"""A certificate is warned of for this time before its end,"""
NOTICE_SHARE = 0.2
"""but for no more than this share of its life: programs renew short ones when a third of it is left."""
FILES_SHARE = 0.8
"""Of the limit of open files."""


class Condition(NamedTuple):
    """Something that is wrong with a node."""

    reason: str
    message: str
    file: str = ""
    """Which one it is about, if any."""
    is_problem: bool = False
    """The cluster is not healthy with it. Otherwise it is a warning."""


def of_pace(node_id: int, loop: LoopPace, disk: DiskPace) -> Iterator[Condition]:
    """Yield what is slow."""
    if disk.is_slow:
        yield Condition("DISK_SLOW", f"the disk of broker {node_id} is slow: {disk.text()}")
    if loop.is_slow:
        yield Condition("BROKER_OVERLOADED", f"broker {node_id} is overloaded: {loop.text()}")


def of_clock(node_id: int, trust: ClockTrust) -> Iterator[Condition]:
    """Yield what is wrong with the wall clock."""
    if trust.ahead_ms:
        side = "ahead of" if trust.ahead_ms > 0 else "behind"
        text = f"is {_span(dt.timedelta(milliseconds=abs(trust.ahead_ms)))} {side} those of most brokers"
    elif trust.has_jumped:
        text = "has jumped, and is trusted again when it has been right for 10 minutes"
    else:
        return
    yield Condition("CLOCK_OFF", f"the clock of broker {node_id} {text}")


def of_certificates(node_id: int, files: Iterable[InUse], now: dt.datetime) -> Iterator[Condition]:
    """Yield the certificates that end or have ended, and the new ones that cannot be used."""
    for one in files:
        for path, (begins, ends) in one.validities.items():
            name, day = f"the certificate {path} of broker {node_id}", f"{ends:%Y-%m-%d %H:%M} UTC"
            if ends <= now:
                yield Condition("CERTIFICATE_ENDED", f"{name} ended on {day}", str(path), is_problem=True)
            elif ends - now <= min(NOTICE, NOTICE_SHARE * (ends - begins)):
                yield Condition("CERTIFICATE_ENDS", f"{name} ends in {_span(ends - now)}, on {day}", str(path))
        if one.refusal:
            text = f"broker {node_id} goes on with the certificate that it read before: {one.refusal}"
            yield Condition("CERTIFICATE_UNUSABLE", text, str(next(iter(one.validities))))


def of_files(node_id: int, opened: int, limit: int) -> Iterator[Condition]:
    """Yield that the process can soon open no more files and connections."""
    if 0 < FILES_SHARE * limit <= opened:
        text = f"broker {node_id} has {opened} files and connections open, and may open {limit}"
        yield Condition("FILES_RUN_OUT", text)


def _span(time: dt.timedelta) -> str:
    seconds = time.total_seconds()
    for unit, size in (("days", 86_400), ("hours", 3_600), ("minutes", 60)):
        if seconds >= 1.98 * size:  # not "120 minutes" for a measurement that is a little short
            return f"{round(seconds / size)} {unit}"
    return f"{seconds:.0f} s"
