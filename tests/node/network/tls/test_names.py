"""Names of nodes in certificates."""

from penstock.node.network.tls.names import is_named


def test_names() -> None:
    assert is_named(["10.0.0.1", "one.nodes.example"], ["*.nodes.example"])
    assert is_named(["One.Nodes.Example"], ["one.nodes.EXAMPLE"])
    assert is_named(["10.0.0.1"], ["10.0.0.1"])
    for name in ("nodes.example", "a.b.nodes.example", "one.nodes.example.org", "app.example", "example", ""):
        assert not is_named([name], ["*.nodes.example"]), name
    assert not is_named([], ["*.nodes.example"])
