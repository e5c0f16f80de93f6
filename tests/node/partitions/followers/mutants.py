"""Deliberate bugs in rules 84 to 92. Each changes the text of one method, and a test of its rule finds it."""

from typing import Any, NamedTuple
from unittest import mock

from penstock.node.kafka.records.fetch import _DelayedFetch
from penstock.node.kafka.records.fetch_redirects import RecentRedirects
from penstock.node.kafka.records.fetch_session import FetchSession
from penstock.node.partitions.follower_reads import FollowerReader
from penstock.node.partitions.replication.follower import FollowerCore
from penstock.node.partitions.replication.leader import LeaderCore
from penstock.node.partitions.replication.shell import ReplicaShell
from penstock.node.partitions.replication.source import FollowerStream
from tests.mutation import mutant_of


class Change(NamedTuple):
    """The method says `wrong` in the place of `right`."""

    rule: int
    owner: type
    method: str
    right: str
    wrong: str

    def broken(self) -> Any:
        return vars(mutant_of(self.owner, self.right, self.wrong))[self.method]

    def applied(self) -> Any:
        return mock.patch.object(self.owner, self.method, self.broken())


_BEHIND = " or self._log.durable_end < self._leader_mark:\n            return None\n"
_ENDS = "        return ReadableEnds(self.leader_stable, self._leader_mark)"
_KNOWS_LEADER = "wanted.current_leader_epoch == leader.leader_epoch"
CHANGES = {
    "serves by the stored high watermark": Change(
        84,
        FollowerCore,
        "readable",
        "        if self._fetching is None or self.leader_stable is None or",
        "        if self._fetching is None or self.leader_stable is None:\n"
        "            return ReadableEnds(self._log.high_watermark, self._log.high_watermark)\n"
        "        if False or",
    ),
    "serves all that it has": Change(
        84, FollowerCore, "readable", _ENDS, "        return ReadableEnds(self.leader_stable, self._log.durable_end)"
    ),
    "serves while it is behind": Change(
        85,
        FollowerCore,
        "readable",
        _BEHIND + _ENDS,
        ":\n            return None\n        end = self._log.durable_end\n"
        "        return ReadableEnds(min(end, self.leader_stable), min(end, self._leader_mark))",
    ),
    "high watermark for stable offset": Change(
        86,
        FollowerCore,
        "readable",
        "(self.leader_stable, self._leader_mark)",
        "(self._leader_mark, self._leader_mark)",
    ),
    "stable offset of an unknown end": Change(86, LeaderCore, "report", " if mark >= self.start_offset else None", ""),
    "transactions not reported": Change(86, FollowerStream, "_progress", "if participant.is_used", "if False"),
    "no second look": Change(87, FollowerReader, "read", "self._serving().session != session", "False"),
    "waits beyond its end": Change(88, FollowerCore, "has_position", " <= offset <= log.log_end_offset", " <= offset"),
    "serves below the leader's start": Change(
        88, FollowerCore, "has_position", "max(self._leader_start, log.log_start_offset)", "log.log_start_offset"
    ),
    "epochs of consumers not compared": Change(
        88, FollowerCore, "has_position", "return found is None or", "return True or"
    ),
    "passes the store's error on": Change(
        88, FollowerReader, "read", "except StorageError:", "except ZeroDivisionError:"
    ),
    "serves outside the ISR": Change(89, FollowerReader, "_serving", " or core.node_id not in core.view.isr", ""),
    "readers not woken": Change(89, ReplicaShell, "wake_readers", "if self.has_readers:", "if False:"),
    "names a follower outside the ISR": Change(90, LeaderCore, "may_serve", " or follower not in self.isr", ""),
    "names a follower without the offset": Change(
        90, LeaderCore, "may_serve", " <= offset <= progress.acked", " <= offset"
    ),
    "redirects unchecked": Change(
        90, _DelayedFetch, "_nearer", "        leading.check_position(request)\n        redirects", "        redirects"
    ),
    "redirect waits": Change(90, _DelayedFetch, "_read_one", "self._is_urgent = True\n            ends", "ends"),
    "redirect is no change": Change(90, FetchSession, "changes", " or data.preferred_read_replica >= 0", ""),
    "always redirects": Change(91, RecentRedirects, "allow", "last = self._recent.get(key)", "last = None"),
    "pause counted from the redirect": Change(91, RecentRedirects, "allow", "=now_s + pause_s", "=last.at_s + pause_s"),
    "sends back with an error": Change(92, _DelayedFetch, "_must_name", _KNOWS_LEADER, "False"),
    "sends back only its own rack": Change(
        92, _DelayedFetch, "_must_name", _KNOWS_LEADER, f"self._locality == SAME_RACK and {_KNOWS_LEADER}"
    ),
    "only errors without an epoch": Change(
        92, _DelayedFetch, "_must_name", "may_be_redirected and not", "False and not"
    ),
    "no error without an epoch": Change(
        92, _DelayedFetch, "_must_name", " and not self._context.connection.state.get(_WAS_SENT_BACK)", ""
    ),
}
