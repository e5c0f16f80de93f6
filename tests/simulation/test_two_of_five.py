"""Groups, queues and transactions survive the loss of two of five voters, however their topics came to be."""

import pytest

from tests.simulation.lasting.two_of_five import SCENES, TwoOfFive


@pytest.mark.parametrize(
    ("seed", "scene"),
    [
        pytest.param(seed, scene, marks=pytest.mark.long if scene == "two not joined" else pytest.mark.nightly)
        for seed, scene in enumerate(SCENES)
    ],
)
def test_clients_go_on_without_two_of_five(seed, scene):
    assert TwoOfFive(seed, scene).run().failure is None
