"""ACLs and passwords by the administration calls of Kafka's clients."""

import confluent_kafka
import pytest
from confluent_kafka.admin import (
    AclBinding,
    AclBindingFilter,
    AclOperation,
    AclPermissionType,
    AdminClient,
    ResourcePatternType,
    ResourceType,
    ScramCredentialInfo,
    ScramMechanism,
    UserScramCredentialDeletion,
    UserScramCredentialUpsertion,
)

from tests.kafka.access.users import PASSWORD, Users

pytestmark = pytest.mark.nightly

TIMEOUT_S = 60.0
ALLOW, DENY = AclPermissionType.ALLOW, AclPermissionType.DENY


@pytest.fixture(scope="module")
def admin(users: Users) -> AdminClient:
    """An administrator whose password is its token."""
    return AdminClient(
        {
            "bootstrap.servers": users.bootstrap,
            "security.protocol": "SASL_PLAINTEXT",
            "sasl.mechanism": "PLAIN",
            "sasl.username": "root",
            "sasl.password": users.token,
        }
    )


def acl(name: str, pattern: int, operation: int, permission: int = ALLOW, principal: str = "User:eve") -> AclBinding:
    return AclBinding(ResourceType.TOPIC, name, pattern, principal, "*", operation, permission)


def any_of(name: str | None, pattern: int) -> AclBindingFilter:
    return AclBindingFilter(ResourceType.TOPIC, name, pattern, None, None, AclOperation.ANY, AclPermissionType.ANY)


def test_acls(users: Users, admin: AdminClient) -> None:
    literal, prefixed = ResourcePatternType.LITERAL, ResourcePatternType.PREFIXED
    made = [
        acl("acl-a", literal, AclOperation.READ),
        acl("acl-", prefixed, AclOperation.WRITE),
        acl("acl-a", literal, AclOperation.WRITE, DENY, "Role:readers"),
        acl("*", literal, AclOperation.DESCRIBE),
    ]
    wrong = acl("acl-a", literal, AclOperation.READ, principal="Group:x")
    results = admin.create_acls([*made, wrong])
    for binding in made:
        assert results[binding].result(TIMEOUT_S) is None
    with pytest.raises(confluent_kafka.KafkaException, match="is not User:NAME or Role:NAME"):
        results[wrong].result(TIMEOUT_S)

    def found(asked: AclBindingFilter) -> set[AclBinding]:
        return set(admin.describe_acls(asked).result(TIMEOUT_S))

    assert found(any_of("acl-a", literal)) == {made[0], made[2]}
    assert found(any_of("acl-a", ResourcePatternType.MATCH)) == set(made)
    assert found(any_of(None, prefixed)) == {made[1]}
    gone = admin.delete_acls([any_of("acl-a", literal), any_of("nothing", literal)])
    assert sorted(len(deleted.result(TIMEOUT_S)) for deleted in gone.values()) == [0, 2]
    assert found(any_of("acl-a", ResourcePatternType.MATCH)) == {made[1], made[3]}


def test_a_prefixed_acl_for_the_cluster_is_heeded_and_found_again(users: Users, admin: AdminClient) -> None:
    fields = (ResourceType.BROKER, "kafka-cluster", ResourcePatternType.PREFIXED, "User:pre", "*")
    made = AclBinding(*fields, AclOperation.DESCRIBE, ALLOW)
    user = users.add("pre")
    admin.create_acls([made])[made].result(TIMEOUT_S)
    with users.connect(user) as client:
        assert client.call("DescribeUserScramCredentials", users=None).error_code == 0
    asked = AclBindingFilter(*fields, AclOperation.DESCRIBE, ALLOW)
    assert admin.delete_acls([asked])[asked].result(TIMEOUT_S) == [made]


def test_passwords(users: Users, admin: AdminClient) -> None:
    info = ScramCredentialInfo(ScramMechanism.SCRAM_SHA_512, 4096)
    wanted = UserScramCredentialUpsertion("mallory", info, PASSWORD.encode())
    admin.alter_user_scram_credentials([wanted])["mallory"].result(TIMEOUT_S)
    with users.connect("mallory") as client:
        assert client.call("Metadata", topics=None).topics == []
    [shown] = admin.describe_user_scram_credentials(["mallory"])["mallory"].result(TIMEOUT_S).scram_credential_infos
    assert (shown.mechanism, shown.iterations) == (ScramMechanism.SCRAM_SHA_512, 4096)
    too_many = UserScramCredentialUpsertion("m", ScramCredentialInfo(ScramMechanism.SCRAM_SHA_256, 20_000), b"x")
    missing = UserScramCredentialDeletion("nobody", ScramMechanism.SCRAM_SHA_256)
    results = admin.alter_user_scram_credentials([too_many, missing])
    for name, words in (("m", "it must be from 4096 to 16384"), ("nobody", "has no such password")):
        with pytest.raises(confluent_kafka.KafkaException, match=words):
            results[name].result(TIMEOUT_S)
    gone = UserScramCredentialDeletion("mallory", ScramMechanism.SCRAM_SHA_512)
    right = acl("kept", ResourcePatternType.LITERAL, AclOperation.READ, principal="User:mallory")
    admin.create_acls([right])[right].result(TIMEOUT_S)
    admin.alter_user_scram_credentials([gone])["mallory"].result(TIMEOUT_S)
    assert admin.describe_acls(any_of("kept", ResourcePatternType.LITERAL)).result(TIMEOUT_S) == [right]
    with pytest.raises(confluent_kafka.KafkaException, match="no user 'mallory' has a password"):
        admin.describe_user_scram_credentials(["mallory"])["mallory"].result(TIMEOUT_S)
