"""Deliberate bugs of priorities: parts of rule 125 taken away. The worlds with priorities must show each."""

from penstock.node.coordinators.queue.priorities import Member, Priorities, Ranking
from penstock.node.coordinators.queue.queue import Queue
from tests.mutation import Edit, Mutant, violations
from tests.simulation.queues.ranked import run

BUDGET = 300


def _mutant(name, what, edit, *, first_seed=0):
    return Mutant(name, "125", what, (Edit(*edit),), worlds=violations(run), budget=BUDGET, first_seed=first_seed)


MUTANTS = [
    _mutant("lowest first", "the order is reversed", (Ranking, "__init__", "reverse=True", "reverse=False")),
    _mutant(
        "old priorities",
        "a change of the setting is not applied",
        (Queue, "_assign_priorities", "self._assigned is self.info", "self._assigned is not None"),
        first_seed=2,
    ),
    _mutant(
        "unread jobs are passed",
        "ordinary jobs are given while urgent ones are being read",
        (Ranking, "_holds", "(has_unread or elsewhere)", "elsewhere"),
        first_seed=11,
    ),
    _mutant(
        "held for ever",
        "a slow read of urgent jobs stops the others for as long as it takes",
        (Priorities, "begin_step", "+= now_ms - self._holds_since_ms", "= 0"),
        first_seed=3,
    ),
    _mutant(
        "each node for itself",
        "a member gets ordinary jobs at one node while another has urgent ones",
        (Member, "may_ask_for", "self._held_ms < MEMBER_HOLD_MS or ", "False and "),
    ),
    _mutant("no share", "lower priorities get nothing", (Ranking, "_pass", "if not passed:", "if True:"), first_seed=1),
    _mutant(
        "a share for the next only",
        "the third priority starves",
        (Ranking, "_pass", "for one in lower if", "for one in lower[:1] if"),
        first_seed=8,
    ),
    _mutant(
        "a share that is never paid off",
        "a lower priority that has had its share goes on",
        (Ranking, "_give", " - given * JOB", " - given * JOB // 4"),
        first_seed=7,
    ),
    _mutant(
        "no reserve",
        "ordinary jobs use up the open jobs",
        (Priorities, "assign", "max(1, reserve // counts[priority])", "0"),
    ),
    _mutant(
        "an endless reserve",
        "a queue with priorities opens jobs without a limit",
        (Priorities, "assign", "max(1, reserve // counts[priority])", "1_000_000"),
    ),
]
