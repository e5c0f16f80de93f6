"""Names of nodes in certificates."""

import pytest

from penstock.protocol.certificate_names import is_named, is_valid_for

pytestmark = pytest.mark.long


def test_names() -> None:
    assert is_named(["10.0.0.1", "one.nodes.example"], ["*.nodes.example"])
    assert is_named(["One.Nodes.Example"], ["one.nodes.EXAMPLE"])
    assert is_named(["10.0.0.1"], ["10.0.0.1"])
    for name in ("nodes.example", "a.b.nodes.example", "one.nodes.example.org", "app.example", "example", ""):
        assert not is_named([name], ["*.nodes.example"]), name
    assert not is_named([], ["*.nodes.example"])


def test_hosts_of_a_certificate() -> None:
    names = (("DNS", "*.example"), ("DNS", "*.0.0.2"), ("IP Address", "0:0:0:0:0:0:0:1\n"), ("URI", "other"))
    subject = {"subject": ((("organizationName", "acme"),), (("commonName", "common"),))}
    hosts = ("one.example", "::1", "example", "10.0.0.2", "::2", "other", "common", "acme")
    assert [host for host in hosts if is_valid_for(subject | {"subjectAltName": names}, host)] == ["one.example", "::1"]
    assert [host for host in hosts if is_valid_for(subject, host)] == ["common"]
    assert not any(is_valid_for({}, host) for host in hosts)


def test_an_address_as_common_name_counts_without_names_of_hosts() -> None:
    subject = {"subject": ((("commonName", "10.0.0.1"),),)}
    assert is_valid_for(subject | {"subjectAltName": (("IP Address", "10.0.0.2"),)}, "10.0.0.1")
    assert not is_valid_for(subject | {"subjectAltName": (("DNS", "one.example"),)}, "10.0.0.1")
