"""A machine stops rather than take part in a history that contradicts its own, and its limits lose no command."""

import copy
import socket

import pytest
from pysyncobj import FAIL_REASON

from penstock.raft import machine, messages
from penstock.raft.errors import InvariantViolation, OutdatedJournalError
from penstock.raft.journal_records import RaftLogEntry
from penstock.raft.machine import COMMAND, MAX_COMMAND_BYTES, MEMBERSHIP, CommandSubmission, PeerConnected
from tests.raft.metadata.small import Bench


@pytest.fixture
def bench(monkeypatch):
    made = Bench(monkeypatch)
    made.start(1, 2, 3)
    return made


def put_back(bench, copies):
    """Start nodes on old copies of their disks. What the former processes have sent is lost."""
    bench.disks |= copies
    bench.start(*copies)


def copies_of(bench, *node_ids):
    return {node_id: copy.deepcopy(bench.disks[node_id]) for node_id in node_ids}


def commit(bench, leader, command):
    leader.submit(command)
    bench.run(0.3)
    assert leader.answers[-1][1] == FAIL_REASON.SUCCESS


# ---- Two of three voters run on old copies of their disks, which Raft does not survive.


@pytest.mark.parametrize(("elections", "text"), [(1, "cannot truncate"), (2, "committed here")])
def test_a_voter_keeps_what_is_committed_against_a_leader_that_has_forgotten_it(bench, elections, text):
    intact = bench.elect(1)
    old = copies_of(bench, 2, 3)
    commit(bench, intact, b"acknowledged")
    entries = list(intact.disk.entries)
    bench.isolate(1)
    bench.disks |= old
    for _ in range(elections):
        bench.start(2, 3)
        bench.isolate(1)
        bench.elect(2)
    bench.rejoin(1)
    with pytest.raises(InvariantViolation, match=text):
        bench.run(1.0)
    assert intact.disk.entries == intact.journal[:] == entries


def test_a_second_leader_of_a_term_is_not_followed(bench):
    old = copies_of(bench, 2, 3)
    intact = bench.elect(1)
    commit(bench, intact, b"acknowledged")
    entries = list(intact.disk.entries)
    del bench.peers[1]
    put_back(bench, old)
    other = bench.elect(2)
    commit(bench, other, b"another at the same index and term")
    bench.peers[1] = intact
    other.round(PeerConnected(1))
    other.submit(b"next")
    with pytest.raises(InvariantViolation, match="both leaders in term 1"):
        intact.receive(2, next(message for receiver, message in other.sent if receiver == 1))
    assert intact.journal[:] == entries


def test_an_acknowledgement_beyond_the_leaders_log_commits_nothing(bench):
    """A follower gives it for a snapshot, if it has committed more than this leader has ever had."""
    leader = bench.elect(1)
    answer = {"type": "next_node_idx", "term": leader.machine.raftCurrentTerm, "success": True, "reset": False}
    with pytest.raises(InvariantViolation, match="which this leader does not have"):
        leader.receive(2, answer | {"next_node_idx": leader.journal.last_index + 2})


# ---- One voter's disk.


def test_a_voter_on_an_old_disk_stops_only_when_it_can_tell_the_leader(bench):
    leader = bench.elect(1)
    old = copies_of(bench, 3)
    commit(bench, leader, b"acknowledged")
    put_back(bench, old)
    outdated = bench.peers[3]
    outdated.full = True
    bench.run(0.2)
    outdated.full = False
    with pytest.raises(OutdatedJournalError):
        bench.run(0.2)
    leader.receive(3, messages.decode(messages.encode(outdated.sent.pop()[1])))
    assert leader.machine.outdated_voters == {3}


def test_a_journal_whose_term_is_older_than_its_log_does_not_start(bench):
    """It has forgotten its vote in the later term."""
    bench.elect(1)
    bench.disks[2].state = bench.disks[2].state._replace(term=0, voted_for=None)
    with pytest.raises(InvariantViolation, match="above the journal's term"):
        bench.start(2)


# ---- Entries that this version does not know.


@pytest.mark.parametrize(
    "entry",
    [b"", b"\x03new", MEMBERSHIP + b"\xff", COMMAND + bytes(MAX_COMMAND_BYTES + 1)],
    ids=["empty", "unknown kind", "no change", "too large"],
)
def test_forwarded_garbage_is_refused_and_stops_no_node(bench, entry):
    leader, follower = bench.elect(1), bench.peers[2]
    follower.submit(entry, kind=b"")
    bench.run(0.3)
    assert follower.answers == [(None, FAIL_REASON.REQUEST_DENIED)]
    commit(bench, leader, b"next")
    assert [peer.recorder.commands for peer in bench.peers.values()] == [[b"next"]] * 3


def test_a_committed_entry_of_a_later_version_is_not_skipped(bench):
    bench.elect(1)
    follower = bench.peers[2]
    last = follower.journal[-1]
    entries = [RaftLogEntry(b"\x03new", last.index + 1, 1), RaftLogEntry(COMMAND + b"after it", last.index + 2, 1)]
    append = {"type": "append_entries", "term": 1, "commit_index": last.index + 2, "entries": entries}
    with pytest.raises(InvariantViolation, match="has kind 03"):
        follower.receive(1, append | {"prevLogIdx": last.index, "prevLogTerm": last.term})
    assert follower.recorder.commands == []


# ---- Limits.


def test_a_command_that_finds_the_queue_full_is_refused_and_never_applied(bench, monkeypatch):
    monkeypatch.setattr(machine, "MAX_FORWARDED", 2)
    leader, reasons = bench.elect(1), {}

    def submission(command):
        return CommandSubmission(COMMAND + command, lambda _, reason: reasons.update({command: reason}))

    leader.round(*map(submission, (b"a", b"b", b"c")))
    bench.run(0.3)
    assert reasons == {b"a": FAIL_REASON.SUCCESS, b"b": FAIL_REASON.SUCCESS, b"c": FAIL_REASON.QUEUE_FULL}
    assert bench.peers[3].recorder.commands == [b"a", b"b"]


def test_a_follower_that_is_behind_by_more_than_the_pipeline_gets_all_in_order(monkeypatch):
    monkeypatch.setattr(machine, "PIPELINE_ENTRIES", 3)
    bench = Bench(monkeypatch)
    bench.options = {"batch_entries": 1}
    bench.start(1, 2, 3)
    leader, commands = bench.elect(1), [b"%d" % number for number in range(10)]
    for command in commands:
        leader.submit(command)
    assert sum(len(message["entries"]) for receiver, message in leader.sent if receiver == 3) == 3
    bench.run(1.0)
    assert bench.peers[3].recorder.commands == commands


def test_the_library_leaves_the_systems_sockets_working():
    assert socket.inet_ntop(socket.AF_INET, bytes([127, 0, 0, 1])) == "127.0.0.1"
