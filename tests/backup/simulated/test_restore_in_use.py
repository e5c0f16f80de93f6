"""Restores into a node that has a past, as an operator types them."""

import asyncio

import pytest

from penstock.client import Producer, Schema
from tests.backup.operating import (
    BlockingAdmin,
)
from tests.backup.simulated.clusters import simulated_clusters
from tests.commands import Commands

pytestmark = pytest.mark.long


async def send_typed(cluster, topic, value, schema):
    async with Producer(cluster.bootstrap, value_schema=Schema(schema)) as producer:
        await producer.send_and_wait(topic, value)


@simulated_clusters
def test_a_deleted_topic_comes_back_without_a_deleted_user_and_never_with_a_strangers_schema(running, tmp_path, capsys):
    restore = "backup", "restore", tmp_path / "backups"
    with running() as cluster:
        admin, shell = BlockingAdmin(cluster), Commands(capsys, cluster.bootstrap)
        for topic, schema, value in (("names", '"string"', "eve"), ("sums", '"long"', 25)):
            admin.create_topic(topic, 1)
            asyncio.run(send_typed(cluster, topic, value, schema))
        admin.alter_user("eve")
        shell("acl", "add", "eve", "--read", "topic:sums")
        shell("backup", "create", restore[2])
        admin.remove_acls(admin.list_acls())
        admin.delete_user("eve")
        for topic in ("names", "sums"):
            admin.delete_topic(topic)

        assert shell(*restore)["left_out"]["users"] == ["eve"]
        asked = *restore, "--skip-existing", "--metadata"
        lines = ["+ ACLs: allows 'User:eve' READ on topic 'sums'", "+ users: eve"]
        assert [line for line in shell.run(*asked, "--dry-run").out.splitlines() if line.startswith("+")] == lines
        assert (admin.list_users(), admin.list_acls()) == ([], [])
        assert shell(*asked, "--dry-run")["added"] == shell(*asked)["added"]
        assert [user.name for user in admin.list_users()] == ["eve"]

    with running() as cluster:
        admin, shell = BlockingAdmin(cluster), Commands(capsys, cluster.bootstrap)
        admin.register_schema("own", '"bytes"')
        assert "id 1 of topic names is another schema" in shell.refusal(*restore, "--rename", "names=copy")
        assert admin.list_topics() == []
        shell(*restore, "--topics", "sums")
        assert admin.get_schema("sums-value").id == 2
        assert shell(*restore, "--topics", "names", "--ignore-schema-ids")["topics"] == ["names"]

    with running() as cluster:
        admin, shell = BlockingAdmin(cluster), Commands(capsys, cluster.bootstrap)
        shell(*restore, "--topics", "sums", "--no-metadata")
        asyncio.run(send_typed(cluster, "sums", 26, '"long"'))
        assert admin.get_schema("sums-value").id == 2
        assert shell(*restore, "--skip-existing")["added"]["users"] == ["eve"]
        admin.remove_acls(admin.list_acls())
        admin.delete_user("eve")
        assert shell(*restore, "--skip-existing")["left_out"]["users"] == ["eve"]
