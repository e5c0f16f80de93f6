"""The hosts of ACLs and limits are compared as addresses."""

import pytest

from penstock.node.guard.access.acl_filters import acl_of_message, matching, message_of_acl
from penstock.node.guard.access.decisions import acls_for
from penstock.node.guard.quotas.rules import QuotaAlteration, by_address, command_of, rules_of_address
from penstock.protocol.errors import PenstockError
from penstock.raft.metadata.access import AclInfo
from penstock.raft.metadata.quotas import QuotaEntity
from penstock.v1 import access_service_pb2 as pb

pytestmark = pytest.mark.long

SPELLINGS = [
    ["::1", "0:0:0:0:0:0:0:1", "[::1]", "0000::0001", "0:0:0:0:0:0:0:1%0"],
    ["10.0.0.1", "::ffff:10.0.0.1", "::FFFF:a00:1", "[0:0:0:0:0:ffff:10.0.0.1]"],
    ["fe80::ab", "FE80::AB", "fe80::ab%eth0", "[fe80:0:0:0:0:0:0:ab%2]"],
    ["::10.0.0.1"],
]


def acl(host: str) -> AclInfo:
    return AclInfo(
        pb.RESOURCE_TYPE_TOPIC,
        "t",
        prefixed=False,
        principal="User:a",
        host=host,
        operation=pb.OPERATION_READ,
        denies=True,
    )


STORED = [acl(host) for same in SPELLINGS for host in (*same, "localhost")]


@pytest.mark.parametrize("same", SPELLINGS)
def test_each_spelling_means_the_same_address_and_no_other(same: list[str]) -> None:
    for host in same:
        assert acl_of_message(message_of_acl(acl(host))) == acl(host)
        assert acls_for([*STORED, acl("*")], frozenset({"User:a"}), host) == (*map(acl, same), acl("*"))
        assert matching([*STORED, acl("*")], pb.AclFilter(host=host)) == sorted(map(acl, same))
        addresses = by_address({QuotaEntity(ip=host): {"connections": 2}})
        assert rules_of_address(addresses, same[0]) == {"connections": 2}
        assert rules_of_address(addresses, "10.0.0.2") == {}


@pytest.mark.parametrize("host", ["localhost", "10.0.0.0/8", "10.0.0.*", "10.0.0.1:9092", "010.0.0.1", " ::1", "[::1"])
def test_a_host_that_no_client_has_is_refused_and_can_be_removed(host: str) -> None:
    with pytest.raises(PenstockError, match="would match no client"):
        acl_of_message(message_of_acl(acl(host)))
    assert matching([acl(host), acl("::1")], pb.AclFilter(host=host)) == [acl(host)]
    with pytest.raises(PenstockError, match="would match no client"):
        command_of([QuotaAlteration(QuotaEntity(ip=host), {"connections": 1}, ())])
    assert len(command_of([QuotaAlteration(QuotaEntity(ip=host), {}, ["connections"])]).changes) == 1
