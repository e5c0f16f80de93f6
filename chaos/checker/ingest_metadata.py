"""Reads topic changes, topic descriptions and views into `Facts`. A "view" is one node's metadata at one time."""

from penstock.chaos.checker.facts import Facts
from penstock.chaos.checker.malformed import Malformed, moment, natural, text
from penstock.chaos.checker.metadata import Change, Description, Disagreement, PartitionKey, View
from penstock.chaos.checker.writes import FAIL, INFO, OK
from penstock.chaos.history import Entry

_OUTCOMES = {"ok": OK, "fail": FAIL, "info": INFO}


class MetadataReader:
    """Handles changes of topics, `describe_topic`, and `view`. `Course` reads `fault` and `phase`."""

    def __init__(self, facts: Facts) -> None:
        self._facts = facts
        self._metadata = facts.metadata
        self._under_way: dict[int, Change] = {}
        self._hashes: dict[int, tuple[object, View]] = {}
        """Hash and first view of each version."""
        self._leaders: dict[tuple[str, int, int], tuple[int, View]] = {}
        """Leader and first view, by topic id, partition and leader epoch."""
        self._views: dict[int, View] = {}
        """The last view of each node, without overlapping ones."""
        self._epochs: dict[int, dict[PartitionKey, int]] = {}
        """Leader epochs in the last view of each node."""
        self._reported: set[object] = set()
        """Disagreements that were found already: every later view shows them again."""
        changes = ("create_topic", "delete_topic", "add_partitions", "alter_topic")
        self.handlers = dict.fromkeys(changes, self.change) | {
            "describe_topic": self.describe_topic,
            "view": self.view,
            "fault": lambda _entry: None,
            "phase": lambda _entry: None,
        }

    def change(self, entry: Entry) -> None:
        """Handle a change of a topic."""
        function, kind, op = entry["f"], entry["type"], entry["op"]
        self._facts.counts[function][kind] += 1
        if kind == "invoke":
            if op in self._under_way:
                raise Malformed(f"op {op} is invoked twice")
            process = self._facts.processes.number(entry["process"])
            change = Change(function, text(entry, "topic"), op, process, entry["time"])
            change.config = entry.get("config", change.config)
            if not isinstance(change.config, dict):
                raise Malformed(f"config is {change.config!r}, not an object")
            if function in ("create_topic", "add_partitions"):
                change.partitions = natural(entry, "partitions")
            self._under_way[op] = change
            self._metadata.changes.append(change)
            return
        ended = self._under_way.pop(op, None)
        if ended is None or ended.f != function:
            raise Malformed(f"op {op} is not a {function} in progress")
        ended.outcome, ended.completed = _OUTCOMES[kind], entry["time"]
        if kind == "ok" and function == "create_topic":
            ended.topic_id = text(entry, "topic_id")

    def describe_topic(self, entry: Entry) -> None:
        """Handle a description of a topic."""
        self._facts.counts["describe_topic"]["ok"] += 1
        process = self._facts.processes.number(entry["process"])
        exists = entry["exists"]
        topic_id = text(entry, "topic_id") if exists else None
        partitions = natural(entry, "partitions") if exists else 0
        began = moment(entry, "began")
        description = Description(
            text(entry, "topic"), process, topic_id, partitions, began, entry["time"], self._facts.line
        )
        self._metadata.descriptions.append(description)

    def view(self, entry: Entry) -> None:
        """Handle a node's view."""
        self._facts.counts["view"]["ok"] += 1
        view = View(
            natural(entry, "node"), natural(entry, "version"), moment(entry, "began"), entry["time"], self._facts.line
        )
        digest = entry["hash"]
        if digest is not None:
            first_hash, first_view = self._hashes.setdefault(view.version, (digest, view))
            if first_hash != digest and (view.version, digest) not in self._reported:
                self._reported.add((view.version, digest))
                what = (
                    f"version {view.version} is {first_hash} on node {first_view.node} and {digest} on node {view.node}"
                )
                self._metadata.diverged.append(Disagreement(first_view, view, what))
        epochs: dict[PartitionKey, int] = {}
        names: dict[PartitionKey, str] = {}
        for topic, topic_id, partition, leader, leader_epoch, *_ in entry["partitions"]:
            epochs[topic_id, partition], names[topic_id, partition] = leader_epoch, topic
            last = self._metadata.last_epochs
            if last.get((topic, partition), -1) < leader_epoch:
                last[topic, partition] = leader_epoch
            if leader is not None:
                self._check_leader(view, (topic_id, partition, leader_epoch), leader, topic)
        self._compare_with_previous(view, epochs, names)

    def _check_leader(self, view: View, key: tuple[str, int, int], leader: int, topic: str) -> None:
        former, seen = self._leaders.setdefault(key, (leader, view))
        if former != leader and (key, leader) not in self._reported:
            self._reported.add((key, leader))
            what = (
                f"in leader epoch {key[2]} of {topic}-{key[1]} node {former} leads according to node {seen.node}, "
                f"and node {leader} according to node {view.node}"
            )
            self._metadata.two_leaders.append(Disagreement(seen, view, what, topic, key[1]))

    def _compare_with_previous(
        self, view: View, epochs: dict[PartitionKey, int], names: dict[PartitionKey, str]
    ) -> None:
        """Compare a node's view with its previous one."""
        previous = self._views.get(view.node)
        if previous is not None and previous.ended >= view.began:
            return  # they overlap, so their order is not known
        if previous is not None and view.version < previous.version:
            what = f"node {view.node} had version {previous.version}, and later {view.version}"
            self._metadata.versions_back.append(Disagreement(previous, view, what))
        elif previous is not None:
            self._compare_epochs(previous, view, epochs, names)
        self._views[view.node], self._epochs[view.node] = view, epochs

    def _compare_epochs(
        self, previous: View, view: View, epochs: dict[PartitionKey, int], names: dict[PartitionKey, str]
    ) -> None:
        before = self._epochs[view.node]
        for key, epoch in epochs.items():
            if epoch < before.get(key, epoch):
                topic, partition = names[key], key[1]
                what = f"node {view.node} had leader epoch {before[key]} of {topic}-{partition}, and later {epoch}"
                self._metadata.epochs_back.append(Disagreement(previous, view, what, topic, partition))
