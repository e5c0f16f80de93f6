"""Says whether the source's users could go on at the target, from the comparisons that its mirrors have reported."""

from collections.abc import Sequence
from typing import Any, NamedTuple

from penstock.cli.common.times import duration_text
from penstock.mirror.target import MirrorTarget
from penstock.v1 import mirror_service_pb2 as pb

FRESH_MS = 60_000
"""An older comparison is shown as one of the past."""
_WORDS = {pb.ACCESS_VERDICT_OPEN: "open", pb.ACCESS_VERDICT_WORKS: "works", pb.ACCESS_VERDICT_FAILS: "fails"}
_WORST_FIRST = ("fails", "unknown", "works", "open")
_NOT_COMPARED = "no mirror has compared the users and rights for topic {}. One does soon after its start"
_NO_DETAILS = "the details need DESCRIBE on the cluster, and a mirror that runs or has left them"


class AccessStatus(NamedTuple):
    """The comparisons of some mirrored topics, taken together."""

    verdict: str
    """One of _WORST_FIRST."""
    age_ms: int | None
    """That of the oldest comparison, or None if there is none."""
    user_count: int
    """If several mirrors have compared, it is the least number that fits their reports."""
    users: Sequence[str]
    notes: Sequence[str]

    def document(self) -> dict[str, Any]:
        """Return it for JSON."""
        return self._asdict()

    def lines(self) -> list[str]:
        """Return it for people."""
        if self.verdict == "open":
            return list(self.notes)
        if self.verdict == "unknown":
            text = "whether the source's users could go on here after a switch is not known"
        elif self.verdict == "works":
            text = "a switch would work for the source's users"
        else:
            text = f"a switch would fail for {self.user_count:,} of the source's users"
        if self.age_ms is not None and self.age_ms > FRESH_MS:
            text = f"as last compared {duration_text(self.age_ms)} ago, {text}. Later changes are not known"
        elif self.age_ms is not None:
            text += f" (compared {duration_text(self.age_ms)} ago)"
        return [text, *(f"  {note}" for note in self.notes)]


async def access_status(
    target: MirrorTarget, mirrors: Sequence[pb.MirroredTopic], *, is_all: bool
) -> AccessStatus | None:
    """Return what is known for these topics, or None if access control is no matter. `is_all`: there are no others."""
    if not mirrors:
        return None
    everything = mirrors if is_all else await target.list_mirrors()  # any topic of a mirror may have its details
    status = summed_up(mirrors, everything)
    if status.verdict == "open":
        return status if status.notes else None
    if status.verdict == "unknown" and not (await target.identity()).access_control:
        return None
    return status


def summed_up(mirrors: Sequence[pb.MirroredTopic], everything: Sequence[pb.MirroredTopic]) -> AccessStatus:
    """Return the worst verdict of `mirrors`, with the details of all topics that have one of their results."""
    compared = [one.access for one in mirrors if one.HasField("access")]
    results = set(map(_result, mirrors))
    details = [one.access for one in everything if _result(one) in results]
    users = list(dict.fromkeys(user for one in details for user in one.users))
    notes = list(dict.fromkeys(note for one in details for note in one.notes))
    verdict = min((_WORDS.get(one.access.verdict, "unknown") for one in mirrors), key=_WORST_FIRST.index)
    if len(compared) < len(mirrors):
        notes.append(_NOT_COMPARED.format(next(one.name for one in mirrors if not one.HasField("access"))))
    elif not notes and verdict in {"fails", "unknown"}:
        notes.append(_NO_DETAILS)
    count = max([len(users), *(one.user_count for one in compared)])
    return AccessStatus(verdict, max((one.age_ms for one in compared), default=None), count, users, notes)


def _result(topic: pb.MirroredTopic) -> tuple[str, int, int]:
    return topic.source_cluster, topic.access.verdict, topic.access.user_count
