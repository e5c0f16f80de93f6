"""What `cluster restart-check` says about nodes that are too old to run beside this version."""

from types import SimpleNamespace

from penstock import __version__
from penstock.cli.nodes.upgrade_notes import upgrade_notes


def notes(*versions, down=()):
    """Return the notes for node 1."""
    brokers = [
        SimpleNamespace(node_id=n, machine="", version=one, fenced=n in down) for n, one in enumerate(versions, 1)
    ]
    return upgrade_notes(brokers, 1)


def test_nodes_before_the_oldest_version_are_named_with_the_way_to_upgrade():
    assert notes("0.22.0", "0.100.0") == []
    assert "nodes [1, 3] are older than 0.22: to upgrade, stop all nodes" in notes("0.21.0", "0.22.0", "0.9.0")[0]
    assert notes("0.22.0", "0.21.0", down={2})[0].endswith("or remove them")


def test_a_node_that_has_this_version_gets_no_note():
    assert notes(__version__, "0.21.0", down={2}) == []
