"""Deliberate bugs in what a node says of a call's outcome. Worlds of outcomes must show each."""

from penstock.node.cluster import forwarding
from penstock.node.cluster.controller import calls
from penstock.node.cluster.forwarding import Effect, Forwarder
from penstock.node.services.coordination import transaction_service
from tests.mutation import Mutant
from tests.simulation.outcomes import run

WORLDS = "outcomes"
_error = Forwarder._error


def _effect_despite_refusal(seed):
    failure = run(seed).failure
    return failure if "in spite of a refusal" in (failure or "") else None


def _always_harmless(self, owner, text, **_):
    return _error(self, owner, text)


def _mutant(name, what, budget, *patches):
    return Mutant(name, "outcomes", what, patches, worlds=_effect_despite_refusal, budget=budget)


MUTANTS = [
    _mutant(
        "last error counts",
        "a call fails with the error of its last attempt, though an earlier one was not answered",
        30,
        (forwarding, "unknown_outcome", lambda error: error),
    ),
    _mutant(
        "no answer is no effect",
        "an attempt that was sent and not answered counts as not sent",
        30,
        (Forwarder, "_error", _always_harmless),
    ),
    _mutant(
        "a commit only reads",
        "EndTransaction is repeated as if it had no effect",
        150,
        (transaction_service, "_END", transaction_service._END._replace(effect=Effect.NONE)),
    ),
    _mutant(
        "a change of access only reads",
        "changes of users, ACLs and quotas are repeated as if they had no effect",
        60,
        (vars(calls.ControllerClient)["alter_access"], "_effect", Effect.NONE),
    ),
]
