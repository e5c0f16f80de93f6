"""Kafka's own tools manage users and ACLs, log in, and say clearly why they are refused."""

from pathlib import Path

import pytest

from tests.kafka.access.users import PASSWORD, Users
from tests.kafka.clients.java import Java

pytestmark = [pytest.mark.nightly, pytest.mark.timeout(900)]  # a dozen programs, which take long to start


@pytest.fixture(scope="module")
def java(tmp_path_factory: pytest.TempPathFactory) -> Java:
    return Java(tmp_path_factory.mktemp("java"))


def login(folder: Path, name: str, password: str, mechanism: str = "SCRAM-SHA-512") -> Path:
    """Write the file of settings with which a tool logs in."""
    module = "plain.Plain" if mechanism == "PLAIN" else "scram.Scram"
    path = folder / f"{name}.properties"
    path.write_text(
        f"security.protocol=SASL_PLAINTEXT\nsasl.mechanism={mechanism}\n"
        f"sasl.jaas.config=org.apache.kafka.common.security.{module}LoginModule required "
        f'username="{name}" password="{password}";\n'
    )
    return path


def test_users_and_acls_as_in_kafkas_manual(users: Users, java: Java, tmp_path: Path) -> None:
    server = f"--bootstrap-server {users.bootstrap}"
    admin = f"{server} --command-config {login(tmp_path, 'root', users.token, 'PLAIN')}"
    java.shell(f"kafka-topics.sh --create --topic orders --partitions 1 {admin}")
    user = f"--entity-type users --entity-name alice {admin}"
    java.shell(f"kafka-configs.sh --alter --add-config 'SCRAM-SHA-512=[iterations=8192,password={PASSWORD}]' {user}")
    assert "SCRAM-SHA-512=iterations=8192" in java.shell(f"kafka-configs.sh --describe {user}")
    java.shell(f"kafka-acls.sh --add --allow-principal User:alice --producer --topic orders {admin}")
    java.shell(f"kafka-acls.sh --add --allow-principal User:alice --consumer --topic orders --group '*' {admin}")
    listed = java.shell(f"kafka-acls.sh --list --topic orders {admin}")
    assert "(principal=User:alice, host=*, operation=WRITE, permissionType=ALLOW)" in listed
    alice = login(tmp_path, "alice", PASSWORD)
    java.shell(f"kafka-console-producer.sh --topic orders --command-config {alice} {server}", "one\n")
    reading = f"--from-beginning --max-messages 1 --command-config {alice} {server}"
    assert java.shell(f"kafka-console-consumer.sh --topic orders {reading}").split() == ["one"]
    java.shell(f"kafka-acls.sh --remove --force --topic orders {admin}")
    asked = f"--describe --entity-type topics --entity-name orders --command-config {alice} {server}"
    assert "The topic 'orders' doesn't exist" in java.refusal(f"kafka-configs.sh {asked}")


def test_a_wrong_password_is_told_at_once(users: Users, java: Java, tmp_path: Path) -> None:
    users.add("bob")
    settings = login(tmp_path, "bob", "wrong")
    refused = java.refusal(f"kafka-topics.sh --list --bootstrap-server {users.bootstrap} --command-config {settings}")
    assert "Authentication failed: the user does not exist, or has another" in refused
