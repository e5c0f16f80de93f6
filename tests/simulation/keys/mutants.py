"""Deliberate bugs in reads and appends by key. Each is searched for in one scene, and must cause its own anomaly.

Those that are too rare for a world are in tests/node/requests/keys/test_mutants.py.
"""

from penstock.node.partitions.keys import conditional_append, led_log
from penstock.node.partitions.keys.index import KeyIndex
from penstock.node.partitions.keys.led_log import LedLog
from penstock.node.requests.keys import confirmation
from penstock.node.requests.keys.confirmation import LeaderConfirmer
from penstock.node.requests.keys.decisions import DecisionReader
from penstock.node.requests.keys.leader_reads import LeaderKeyReader
from penstock.node.services.records.key_appends import LeaderKeyAppender
from penstock.node.services.records.key_repeats import KeyRequest
from penstock.storage.keys.runs import Run
from tests.mutation import Edit, Mutant, failures
from tests.simulation.keys import scenes

WORLDS = "tests.simulation.keys.scenes"
OLD = ("stale-read", "broken-history")
MISSING = (*OLD, "lost-update")
FINISH = "await self._confirmer.finish(confirmation)"
QUESTION = "self._questions.join(node_id, asked)"


def _mutant(rule, name, what, scene, shows, *changes):
    first_seed, worlds = scenes.first_seed(scene), failures(scenes.run)
    return Mutant(name, str(rule), what, changes, worlds=worlds, budget=30, first_seed=first_seed, shows=shows)


MUTANTS = [
    _mutant(
        126,
        "reads do not wait for the index",
        "an index that is behind is searched as far as it goes",
        "late index",
        MISSING,
        Edit(LedLog, "view", "await index.reach(view.end, self.deadline_s)", "pass"),
        Edit(KeyIndex, "offsets", "span.stop > self.end or self.is_closed", "self.is_closed"),
    ),
    _mutant(
        126,
        "damaged pages are searched",
        "a damaged page of an index is searched",
        "damaged index",
        MISSING,
        (Run, "_check", lambda *_: None),
    ),
    _mutant(
        126,
        "no partition has strays",
        "a key is looked for only in the partition of its hash",
        "strays",
        ("missed-key",),
        (KeyIndex, "has_strays", lambda *_: False),
    ),
    _mutant(
        127,
        "weaker acks are not waited for",
        "a read ends at the high watermark, though the leader has acknowledged more",
        "weak acks",
        OLD,
        Edit(LedLog, "_acknowledged_end", "self.partition.locally_acknowledged_end", "0"),
    ),
    _mutant(
        127,
        "a new leader reads at once",
        "it answers before its high watermark has reached that of its predecessor",
        "failover",
        OLD,
        Edit(LedLog, "_acknowledged_end", "self._leader.start_offset", "0"),
    ),
    _mutant(
        131,
        "conflicts come before the commit",
        "a conflict names a record that is not committed",
        "races",
        ("phantom-read",),
        Edit(conditional_append, "try_append", "Uncommitted(later", "Changed(later"),
    ),
    _mutant(
        128,
        "reads are not confirmed",
        "a leader that was replaced answers GetKeys",
        "shut out",
        ("stale-read",),
        Edit(LeaderKeyReader, "_read_keys", FINISH, "pass"),
    ),
    _mutant(
        128,
        "histories are not confirmed",
        "a leader that was replaced answers GetKeyHistory",
        "shut out",
        ("broken-history",),
        Edit(LeaderKeyReader, "read_history", FINISH, "pass"),
    ),
    _mutant(
        128,
        "conflicts are not confirmed",
        "a leader that was replaced says that a key has changed",
        "shut out",
        ("stale-read", "wrong-result"),
        Edit(LeaderKeyAppender, "_append_if_unchanged", "await self._confirmer.confirm(log.partition)", "pass"),
    ),
    _mutant(
        128,
        "silence confirms",
        "a replica that does not answer counts as a follower",
        "shut out",
        OLD,
        Edit(LeaderConfirmer, "finish", "answers is None or not", "answers is not None and not"),
    ),
    _mutant(
        128,
        "old metadata confirms",
        "without the replicas' word, the leader asks its own metadata and passes no barrier",
        "shut out",
        OLD,
        Edit(LeaderConfirmer, "finish", "await self.catch_up()", "pass"),
    ),
    _mutant(
        128,
        "any epoch confirms",
        "a replica confirms a leader although it has a later leader epoch",
        "unseated",
        OLD,
        (LeaderConfirmer, "_follows", lambda *_: True),
    ),
    _mutant(
        128,
        "a confirmation is used again",
        "a replica's answer to an earlier call confirms the leader",
        "shut out",
        OLD,
        Edit(LeaderConfirmer, "begin", QUESTION, f"vars(self).setdefault(f'said{{node_id}}', {QUESTION})"),
    ),
    _mutant(
        128,
        "a round is not compared",
        "the node that asks all replicas takes their answers, though they differ on a leader",
        "unseated among three",
        OLD,
        Edit(confirmation, "are_confirmed", "return all(", "return True or all("),
    ),
    _mutant(
        129,
        "a lookup passes compaction",
        "a read goes on in its view, though later records have made compaction remove those of the key",
        "compaction",
        MISSING,
        (LedLog, "was_compacted_beyond", lambda *_: False),
    ),
    _mutant(
        130,
        "open transactions are read",
        "a record without a marker counts as committed",
        "transactions",
        ("phantom-read",),
        Edit(DecisionReader, "is_committed", "return bool(decision)", "return True"),
    ),
    _mutant(
        130,
        "aborted records in memory are read",
        "a batch of the tail cache is not compared with the aborted transactions",
        "transactions",
        ("phantom-read", "lost-update"),
        Edit(LedLog, "_recent", "None if is_decided and", "None if False and"),
    ),
    _mutant(
        130,
        "aborted records on the disk are read",
        "a stored batch is opened although it was aborted",
        "transactions on the disk",
        ("phantom-read", "lost-update"),
        Edit(led_log, "_open_from", "if aborted and", "if False and"),
    ),
    _mutant(
        131,
        "appends pass open transactions",
        "an append does not wait for a transaction with a later record of its key",
        "transactions",
        ("lost-update",),
        Edit(conditional_append, "until_decided", "await log.until(", "return False; ("),
    ),
    _mutant(
        131,
        "uncommitted records do not count",
        "the condition is checked only below the high watermark",
        "races",
        ("lost-update",),
        Edit(conditional_append, "later_records", "found |= open_batch(batch).offsets_of(keys)", "pass"),
    ),
    _mutant(
        131,
        "a round has several winners",
        "appends that are checked together do not see each other",
        "races",
        ("lost-update",),
        Edit(conditional_append, "try_append", "later[append.key] = log.partition.log_end_offset - 1", "pass"),
    ),
    _mutant(
        131,
        "the condition comes before the request id",
        "a repeat conflicts with its own records",
        "races",
        ("wrong-result",),
        (KeyRequest, "original", lambda _: None),
    ),
    _mutant(
        131,
        "a tombstone's offset is a conflict",
        "after a tombstone, only an append that expects no record succeeds",
        "races",
        ("false-conflict",),
        Edit(conditional_append, "is_expected", "latest.offset ==", "not latest.is_tombstone and latest.offset =="),
    ),
    _mutant(
        131,
        "appends ignore other partitions",
        "an append creates a key that another partition has",
        "strays",
        ("missed-key",),
        Edit(LeaderKeyAppender, "_check_other_partitions", "if not strays:", "if True:"),
    ),
]
