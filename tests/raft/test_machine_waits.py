"""How long one machine waits: for the winner of an election, and for the outcome of a command."""

import random
from types import SimpleNamespace

import pytest
from pysyncobj import FAIL_REASON
from pysyncobj import syncobj as library

from penstock.raft.journal import RaftJournal
from penstock.raft.journal_records import NO_OP, RaftLogEntry
from penstock.raft.machine import (
    COMMAND,
    CommandSubmission,
    PeerConnected,
    RaftMachine,
    RaftMachineSettings,
    ReceivedRaftMessage,
)
from penstock.raft.membership import VoterSet
from penstock.raft.outbox import RaftOutbox
from tests.simulation.consensus.disk import MemoryDisk


class Voter:
    """Node 1 of three, on a clock that its syncs advance."""

    def __init__(self, monkeypatch):
        self.now, self.sync_s, self.sent = 1000.0, 0.0, []
        monkeypatch.setattr(library, "monotonicTime", lambda: self.now)
        journal = RaftJournal(MemoryDisk(1, bytes([1]) * 16, founding=True))
        sync = journal.sync

        def slowly():
            self.now += self.sync_s * journal.dirty
            sync()

        monkeypatch.setattr(journal, "sync", slowly)
        wire = SimpleNamespace(post=self.sent.extend, has_capacity=lambda _: True, set_voters=lambda _: None)
        settings = RaftMachineSettings(1, VoterSet.of({1: "a", 2: "b", 3: "c"}), (1.0, 2.0))
        self.machine = RaftMachine(settings, journal, RaftOutbox(wire), None, random.Random(1))
        self.machine.round([PeerConnected(2), PeerConnected(3)])

    def answer(self, peer, kind, term):
        request = {"type": kind, "term": term, "last_log_index": 1, "last_log_term": 0, "journal_id": b""}
        self.sent.clear()
        self.machine.round([ReceivedRaftMessage(peer, request)])
        return self.sent[0][1]

    def follow(self, leader, term, *, committed):
        """Take the first entry of a leader, whose predecessors have each appended only theirs."""
        entry = RaftLogEntry(command=NO_OP, index=term + 1, term=term)
        request = {"type": "append_entries", "term": term, "commit_index": committed, "entries": [entry]}
        self.machine.round([ReceivedRaftMessage(leader, request | {"prevLogIdx": term, "prevLogTerm": term - 1})])


@pytest.mark.parametrize(
    ("sync_s", "later_s", "is_granted"), [(3.0, 0.0, False), (3.0, 5.9, False), (3.0, 6.1, True), (0.0, 0.0, True)]
)
def test_rule_117_only_a_slow_vote_makes_a_voter_refuse_pre_votes(monkeypatch, sync_s, later_s, is_granted):
    """The vote before it was slow in each case."""
    voter = Voter(monkeypatch)
    for term, seconds in ((1, 3.0), (2, sync_s)):
        voter.sync_s = seconds
        assert voter.answer(2, "request_vote", term)["type"] == "response_vote"
    voter.now += later_s
    assert voter.answer(3, "request_pre_vote", 2)["granted"] is is_granted


def test_a_command_that_a_new_leader_lacks_is_refused_although_the_log_never_reaches_its_index(monkeypatch):
    voter, reasons = Voter(monkeypatch), []
    voter.follow(2, term=1, committed=2)
    voter.machine.round([CommandSubmission(COMMAND + b"x", lambda _, reason: reasons.append(reason))])
    (forwarded,) = (message for _, message in voter.sent if message["type"] == "apply_command")
    place = {"type": "apply_command_response", "request_id": forwarded["request_id"], "log_idx": 9, "log_term": 1}
    voter.machine.round([ReceivedRaftMessage(2, place)])
    voter.follow(3, term=2, committed=2)
    assert reasons == [], "the former leader may still be elected again, and commit it"
    voter.follow(3, term=2, committed=3)
    assert reasons == [FAIL_REASON.DISCARDED]
