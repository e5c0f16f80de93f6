"""ACLs for one address, as Kafka's tools write them."""

import pytest

from tests.kafka.access.users import Users

pytestmark = pytest.mark.long

TOPIC, LITERAL, DESCRIBE, DENY, ALLOW, ANY = 2, 3, 8, 2, 3, 1
AUTHORIZATION_FAILED, UNKNOWN_TOPIC, INVALID_REQUEST = 29, 3, 42


def test_a_denial_holds_in_any_spelling_and_is_removed_in_any(users: Users) -> None:
    name = users.add("spelled", (DESCRIBE, TOPIC, "far"))
    with users.connect() as root, users.connect(name) as user:

        def create(host: str, permission: int) -> int:
            acl = (TOPIC, "far", LITERAL, f"User:{name}", host, DESCRIBE, permission)
            return int(root.call("CreateAcls", creations=[acl]).results[0].error_code)

        def asked() -> int:
            answer = user.call("Metadata", topics=[(bytes(16), "far")], allow_auto_topic_creation=False)
            return int(answer.topics[0].error_code)

        assert [create("localhost", DENY), create("localhost", ALLOW), asked()] == [INVALID_REQUEST, 0, UNKNOWN_TOPIC]
        assert [create("0:0:0:0:0:FFFF:7F00:1", DENY), asked()] == [0, AUTHORIZATION_FAILED]
        (result,) = root.call("DeleteAcls", filters=[(ANY, None, ANY, None, "127.0.0.1", ANY, ANY)]).filter_results
        assert [acl.host for acl in result.matching_acls] == ["0:0:0:0:0:FFFF:7F00:1"]
        assert asked() == UNKNOWN_TOPIC


def test_filters_beyond_the_limit_are_refused_and_not_passed_over(users: Users) -> None:
    nothing = (TOPIC, "no-such-topic", LITERAL, None, None, ANY, ANY)
    with users.connect() as root:
        results = root.call("DeleteAcls", filters=[nothing] * 1_002).filter_results
    assert [result.error_code for result in results] == [0] * 1_000 + [INVALID_REQUEST] * 2
