"""Some worlds run without the compiled modules."""

import dataclasses
import sys

import pytest

from tests.simulation.cluster import python_twins, run
from tests.simulation.cluster.plan import options_of


def is_compiled(thing):
    module = getattr(thing, "__module__", None)
    return isinstance(module, str) and module.startswith("penstock.") and ".compiled_" in module


def test_no_compiled_code_is_left_to_such_a_world(monkeypatch):
    monkeypatch.setattr(python_twins, "WORLDS", 1)
    with python_twins.in_place(0):
        left = {
            f"{name}.{attribute}"
            for name, module in list(sys.modules.items())
            if name.startswith("penstock.") and not name.rpartition(".")[2].startswith("compiled")
            for attribute, thing in vars(module).items()
            if is_compiled(thing) and not isinstance(thing, type)
        }
        classes = (python_twins.producer.RecordAccumulator, python_twins.accumulator.PendingBatch)
    assert not left
    assert not any(is_compiled(base) for kind in classes for base in kind.__mro__)


@pytest.mark.nightly
@pytest.mark.parametrize("store", ["memory", "lmdb"])
def test_the_twins_make_the_same_world(monkeypatch, store):
    results = []
    for share in (0, 1):
        monkeypatch.setattr(python_twins, "WORLDS", share)
        results.append(run(1, store=store, options=dataclasses.replace(options_of(1), publishers=1)))
    assert results[0] == results[1]
    assert results[0].failure is None
