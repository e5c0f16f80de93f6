"""No node uses a clock that it knows to be wrong, for tokens or for timestamps (rule 30)."""

import pytest

from penstock.node.parts import context
from tests.simulation.lasting.wrong_clocks import SCENES, WrongClocks

IN_EACH_RUN = ("one of five ahead and one behind", "all have slept", "with a bucket")


@pytest.mark.parametrize(
    ("seed", "name"),
    [
        pytest.param(seed, name, marks=pytest.mark.long if name in IN_EACH_RUN else pytest.mark.nightly)
        for seed, name in enumerate(SCENES)
    ],
)
def test_rule_30_all_nodes_use_the_true_time(seed, name):
    result = WrongClocks(seed, SCENES[name]).run()
    assert result.failure is None
    assert result.facts["tokens accepted"] > 100


@pytest.mark.nightly
def test_a_node_that_ignores_its_sleep_is_caught(monkeypatch):
    monkeypatch.setattr(context, "asleep_ms", lambda: 0)
    assert WrongClocks(0, SCENES["all have slept"]).run().failure.startswith("TrueTime")
