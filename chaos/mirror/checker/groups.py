"""Checks consumer groups that move from a mirror's source cluster to its target, in a chaos run.

Each group has one member at a time, which reads at read_committed.
"""

from collections import defaultdict
from collections.abc import Iterator

from penstock.chaos.checker.verdict import Anomaly
from penstock.chaos.history import host_of
from penstock.chaos.mirror.checker.facts import COMMITTED, Call, MirrorFacts, Partition, anomaly, operation_of
from penstock.chaos.mirror_options import TARGET


class GroupSkips:
    """A group has got a record in neither cluster, although the target has it and the group has read all it could.

    Of a compacted topic only the last record of each key counts.
    """

    kind = "group-skips"

    def find(self, facts: MirrorFacts) -> Iterator[Anomaly]:
        """As Check."""
        for ended in facts.lines["group_ended"]:
            group = ended["group"]
            consumed = {row[3] for poll in facts.lines["consumed"] if poll["group"] == group for row in poll["records"]}
            for partition, log in facts.logs[TARGET, COMMITTED].items():
                if partition[0] not in facts.lines["mirror"][0]["groups"][group]:
                    continue
                is_compacted = partition[0] in facts.compacted
                due_records = {one.key if is_compacted else one.offset: one for one in log.records.values()}
                for one in (one for one in due_records.values() if one.value not in consumed):
                    text = f"group {group} never got value {one.value} at offset {one.offset}"
                    yield anomaly(self.kind, text, partition, *facts.operations_of(one.value))


class GroupRepeats:
    """At the target, a group gets a record below an offset whose commit was acknowledged before that poll began.

    Commits at the target count, and those at the source if `move-group` has moved the group. After a loss of the source
    a group may repeat records.
    """

    kind = "group-repeats"

    def find(self, facts: MirrorFacts) -> Iterator[Anomaly]:
        """As Check."""
        moved = {call.invoke["group"] for call in facts.calls["move_group"] if call.outcome == "ok"}
        commits = [
            call
            for call in facts.calls["group_commit"]
            if call.outcome == "ok" and (call.cluster == TARGET or call.invoke["group"] in moved)
        ]
        commits.sort(key=lambda call: -call.ended)
        highest: dict[str, dict[Partition, tuple[int, Call]]] = defaultdict(dict)
        polls = (poll for poll in facts.lines["consumed"] if host_of(poll["process"]) == TARGET)
        for poll in sorted(polls, key=lambda poll: poll["began"]):
            while commits and commits[-1].ended <= poll["began"]:
                self._raise_highest(highest[commits[-1].invoke["group"]], commits.pop())
            first_offsets = {(topic, index): offset for topic, index, offset, _ in reversed(poll["records"])}
            for partition, (committed, call) in highest[poll["group"]].items():
                if (offset := first_offsets.get(partition, committed)) < committed:
                    text = (
                        f"group {poll['group']} got offset {offset} after committing {committed} at the {call.cluster}"
                    )
                    yield anomaly(self.kind, text, partition, call.operation, operation_of(poll))

    def _raise_highest(self, highest: dict[Partition, tuple[int, Call]], commit: Call) -> None:
        for topic, index, offset in commit.invoke["offsets"]:
            if (topic, index) not in highest or highest[topic, index][0] < offset:
                highest[topic, index] = offset, commit
