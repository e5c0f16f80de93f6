"""Finds anomalies in the history of a run with backups. Pure: it uses only the history, and no code of the backup.

The docstring of each function in ANY_BACKUP and RESTORE_POINT defines an anomaly. They hold for what a restore has
brought back, and again after the programs have gone on from there. Three anomalies concern the commands:
`backup-crash` (a traceback), `failed-restore`, and `untrue-statement` (`create`, `list` and `restore` disagree).
"""

from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import NamedTuple

from penstock.chaos import bank
from penstock.chaos.checker.check import EXAMPLES
from penstock.chaos.checker.verdict import Anomaly, Operation, Verdict
from penstock.chaos.history import Entry
from penstock.chaos.workload.options import ORDERS
from penstock.protocol.wording import some


class Call(NamedTuple):
    """A write that has ended."""

    invoke: Entry
    end: Entry

    @property
    def operation(self) -> Operation:
        """Where the history has it."""
        return Operation(f"op {self.invoke['op']}: {self.invoke['f']}", self.invoke["time"], self.end["time"])


@dataclass(frozen=True, slots=True)
class Restored:
    """What a cluster had after a restore, and what had happened before the backup began."""

    contents: Entry
    restore: Call
    acknowledged: list[Call]
    """The sends that were acknowledged before the backup began."""
    positions_before: Mapping[str, list[int]]
    archive_keys: int

    def done(self, program: str) -> list[int]:
        """Return the orders that a program will not get again."""
        pairs = zip(self.contents["orders"], self.contents["positions"][program], strict=True)
        return [order for orders, position in pairs for order in orders[:position]]

    def entries(self, key: str) -> Counter[int]:
        """Return how many entries with this key each order has."""
        return Counter(self.contents["entries"].get(key, ()))

    def balances(self) -> Iterator[tuple[str, bank.Balance, bank.Balance]]:
        """Return each account that has a balance, with that balance and the one that its teller's offsets stand for."""
        for teller in bank.TELLERS:
            due = bank.book(teller, {}, self.done(teller))
            for key in bank.accounts(teller):
                if key in self.contents["balances"]:
                    yield key, bank.Balance(*self.contents["balances"][key]), due.get(key, bank.Balance())


# ---- what holds for any backup


def _lost_order(one: Restored) -> Iterator[str]:
    """An order that was acknowledged before the backup began is not at its offset."""
    lost = [
        send["value"]
        for send, ok in one.acknowledged
        if send["topic"] == ORDERS
        and one.contents["orders"][send["partition"]][ok["offset"] : ok["offset"] + 1] != [send["value"]]
    ]
    if lost:
        yield f"the orders {some(lost)} are not at their offsets"


def _skipped_work(one: Restored) -> Iterator[str]:
    """A program's position is beyond the log, or beyond an order that lacks an entry or is missing in a balance."""
    ends = [len(orders) for orders in one.contents["orders"]]
    for program, positions in one.contents["positions"].items():
        if any(position > end for position, end in zip(positions, ends, strict=True)):
            yield f"{program} is at {positions}, but the orders end at {ends}"
        for key in bank.entry_keys(program):
            if missing := sorted(set(one.done(program)) - one.entries(key).keys()):
                yield f"{program} is done with the orders {some(missing)}, which have no entry {key}"
    if behind := [key for key, found, due in one.balances() if found.transfers < due.transfers]:
        yield f"the accounts {some(behind)} lack transfers that their teller is done with"


def _lost_key(one: Restored) -> Iterator[str]:
    """A key of a compacted topic that had a value from the start has none."""
    if lost := [key for name in bank.TELLERS for key in bank.accounts(name) if key not in one.contents["balances"]]:
        yield f"the accounts {some(lost)} have no balance"
    if one.contents["archive"] != one.archive_keys:
        yield f"the archive has {one.contents['archive']} of {one.archive_keys} keys"


def _aborted_read(one: Restored) -> Iterator[str]:
    """A record of an aborted transaction is read as committed."""
    if count := one.entries(bank.ABORTED).total():
        yield f"{count} entries are of aborted transactions"


def _changed_resident(one: Restored) -> Iterator[str]:
    """A topic that the cluster had before the restore has other records."""
    if (found := one.contents["resident"]) != (before := one.restore.invoke["resident"]):
        yield f"the cluster's own topic has {found} instead of {before}"


# ---- what holds for a restore point


def _torn_transaction(one: Restored) -> Iterator[str]:
    """An order has a teller's entry although the teller will get it again, or has it twice."""
    for teller in bank.TELLERS:
        for key in bank.entry_keys(teller):
            if extra := sorted(one.entries(key) - Counter(one.done(teller))):
                yield f"the orders {some(extra)} have more entries {key} than the teller's offsets account for"


def _wrong_balance(one: Restored) -> Iterator[str]:
    """A balance is not the sum of the transfers below its teller's offsets."""
    if wrong := [f"{key} has {tuple(found)}, not {tuple(due)}" for key, found, due in one.balances() if found != due]:
        yield f"in cents and transfers, {some(wrong)}"


def _stale_backup(one: Restored) -> Iterator[str]:
    """A position, or the value of a key, is older than it was before the backup began."""
    for program, before in one.positions_before.items():
        positions = one.contents["positions"][program]
        if any(position < earlier for position, earlier in zip(positions, before, strict=True)):
            yield f"{program} is at {positions}, but was at {before} before the backup"
    keyed = ((send["key"], ok["offset"]) for send, ok in one.acknowledged if send["topic"] == bank.BALANCES)
    if stale := sorted({key for key, offset in keyed if one.contents["latest"].get(key, -1) < offset}):
        yield f"the keys {some(stale)} lack values that were acknowledged before the backup"


type Checks = dict[str, Callable[[Restored], Iterator[str]]]
ANY_BACKUP: Checks = {
    "lost-order": _lost_order,
    "skipped-work": _skipped_work,
    "lost-key": _lost_key,
    "aborted-read": _aborted_read,
    "changed-resident": _changed_resident,
}
RESTORE_POINT: Checks = {
    "torn-transaction": _torn_transaction,
    "wrong-balance": _wrong_balance,
    "stale-backup": _stale_backup,
}


class _Facts:
    """The lines of a history by their function."""

    def __init__(self, history: Iterable[Entry]) -> None:
        self.calls: dict[str, list[Call]] = defaultdict(list)
        self.notes: dict[str, list[Entry]] = defaultdict(list)
        invokes = {}
        for entry in history:
            if entry["type"] == "invoke":
                invokes[entry["op"]] = entry
            elif "op" in entry:
                self.calls[entry["f"]].append(Call(invokes.pop(entry["op"]), entry))
            else:
                self.notes[entry["f"]].append(entry)
        self.created = {call.end["backup"]: call for call in self.ended("backup_create", "ok")}
        self.restores = {call.invoke["backup"]: call for call in self.ended("backup_restore", "ok")}
        self.points = {name for name, call in self.restores.items() if call.end["restore_point"]}

    def ended(self, f: str, outcome: str) -> list[Call]:
        return [call for call in self.calls.get(f, ()) if call.end["type"] == outcome]

    def restored(self, contents: Entry) -> Restored:
        """Nothing is known to precede a backup whose command was killed before it could name it."""
        create = self.created.get(contents["backup"])
        began, positions = (create.invoke["time"], create.invoke["positions"]) if create else (0.0, {})
        sends = [call for call in self.ended("send", "ok") if call.end["time"] < began]
        restore = self.restores[contents["backup"]]
        return Restored(contents, restore, sends, positions, self.notes["backups"][0]["archive"])


def check(history: Iterable[Entry]) -> Verdict:
    """Check a run by the entries of its history."""
    facts = _Facts(history)
    by_kind: dict[str, list[Anomaly]] = defaultdict(list)
    for anomaly in (*_of_commands(facts), *_of_contents(facts)):
        by_kind[anomaly.kind].append(anomaly)
    reasons, weaker = tuple(_reasons(facts)), len(facts.restores) - len(facts.points)
    return Verdict(
        False if by_kind else None if reasons else True,
        tuple(one for anomalies in by_kind.values() for one in anomalies[:EXAMPLES]),
        {kind: len(anomalies) for kind, anomalies in by_kind.items()},
        {"no-restore-point": weaker} if weaker else {},
        {f: {outcome: len(facts.ended(f, outcome)) for outcome in ("ok", "fail", "info")} for f in facts.calls},
        reasons,
    )


def _of_contents(facts: _Facts) -> Iterator[Anomaly]:
    for contents in facts.notes["contents"]:
        name, restored = contents["backup"], facts.restored(contents)
        operations = tuple(call.operation for call in (facts.created.get(name), restored.restore) if call)
        for kind, find in (ANY_BACKUP | RESTORE_POINT if name in facts.points else ANY_BACKUP).items():
            for text in find(restored):
                yield Anomaly(kind, f"backup {name}, {contents['stage']}: {text}", operations=operations)


def _of_commands(facts: _Facts) -> Iterator[Anomaly]:
    for f in ("backup_create", "backup_list", "backup_restore"):
        for call in facts.ended(f, "fail"):
            if call.end["crashed"] or f != "backup_create":
                kind = "backup-crash" if call.end["crashed"] else "failed-restore"
                yield Anomaly(kind, call.end["message"], operations=(call.operation,))
    for listing in facts.ended("backup_list", "ok"):
        for name, call in (*facts.created.items(), *facts.restores.items()):
            stated, listed = (call.end["backup"], call.end["restore_point"]), (name, listing.end["backups"].get(name))
            if stated != listed:
                text = f"as backup and restore point, {call.end['f']} states {stated}, and the list {listed}"
                yield Anomaly("untrue-statement", text, operations=(call.operation, listing.operation))


def _reasons(facts: _Facts) -> Iterator[str]:
    contents, wanted = facts.notes["contents"], facts.notes["backups"][0]["wanted"]
    if len(facts.created) < wanted:
        yield f"only {len(facts.created)} of {wanted} backups were made"
    finished = {
        one["backup"]
        for one in contents
        if one["stage"] == "resumed" and all(at == [*map(len, one["orders"])] for at in one["positions"].values())
    }
    if unfinished := sorted({*facts.created, *facts.restores} - finished):
        yield f"the programs have not gone on to the end from the backups {some(unfinished)}"
    if not facts.points:
        yield "no backup was restored as a restore point"
    if not any(one["oldest"] for one in contents if one["stage"] == "restored"):
        yield "no backup shows that compaction has removed records"
    if not any(fault.get("hit") for fault in facts.notes["fault"]):
        yield "no fault had an effect"
