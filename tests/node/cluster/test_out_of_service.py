"""When a node that serves nobody stops letting calls wait."""

import pytest

from penstock.node.cluster.session.out_of_service import OutOfServiceDetector


@pytest.mark.parametrize(
    ("alone", "with_controller", "is_out"), [(0, 5, False), (0, 6, True), (20, 5, False), (31, 0, True)]
)
def test_calls_wait_out_a_short_loss_of_the_controller(alone, with_controller, is_out):
    detector = OutOfServiceDetector(5, 30)
    for tick in range(alone + with_controller):
        detector.observe(is_serving=False, knows_controller=tick >= alone)
    assert detector.is_out_of_service() == is_out
    detector.observe(is_serving=True, knows_controller=True)
    assert not detector.is_out_of_service()
