"""Deliberate bugs in the lists of small Kafka batches. Whole-system worlds with crowds find each."""

from penstock.node.kafka.append_lists import AppendLists
from penstock.node.kafka.records.produce import _DelayedProduce
from tests.mutation import Edit, Mutant
from tests.simulation.cluster.mutants import failure_of
from tests.simulation.cluster.plan import FIRST_CROWDED_SEED, has_crowds

WORLDS = "cluster"


def _with_crowds(seed):
    return failure_of(seed) if has_crowds(seed) else None


def _mutant(name, what, edit):
    return Mutant(name, "Produce", what, (edit,), worlds=_with_crowds, budget=40, first_seed=FIRST_CROWDED_SEED)


MUTANTS = (
    _mutant(
        "any list will do",
        "a batch joins the node's oldest list, and is appended to that list's partition",
        Edit(AppendLists, "add", "self.open[key]", "next(iter(self.open.values()))"),
    ),
    _mutant(
        "a listed batch is overtaken",
        "a connection's next batch is appended while its former one waits in a list",
        Edit(_DelayedProduce, "begin", "connection.limits.append_lists.make_way(connection.id)", "pass"),
    ),
)
