"""A topic that is made from another one under a new name denies what that one denies, before it has a record."""

import re
import shlex

import pytest

from penstock.client import AccessDeniedError, Acl, AclFilter, Admin, blocking
from penstock.mirror.penstock_source import PenstockSource
from penstock.mirror.runner import MirrorOptions, MirrorRunner
from penstock.mirror.target import MirrorTarget
from penstock.mirror.topics import TopicSelection
from tests.access import test_commands
from tests.commands import Commands
from tests.mirror.cluster.test_later_acls import running
from tests.names import new_name

pytestmark = pytest.mark.long


node, environment = test_commands.node, test_commands.environment


@pytest.fixture
def admin(node):
    with blocking.Admin(node.bootstrap) as opened:
        yield opened


@pytest.fixture
def shell(capsys, node, admin):
    return Commands(capsys, node.bootstrap)


@pytest.fixture
def topic(node, admin):
    """It has a record. A user with its name may read all topics but this one."""
    name = new_name("salaries")
    admin.create_topic(name)
    admin.add_acls([Acl(f"User:{name}", "read", "topic", "*"), denial(name, name, prefixed=True)])
    with blocking.Producer(node.bootstrap) as producer:
        producer.send_and_wait(name, b"secret")
    return name


def denial(user, topic, **more):
    return Acl(f"User:{user}", "read", "topic", topic, denies=True, **more)


def denials_of(admin, topic):
    return {acl for acl in admin.list_acls() if acl.denies and acl.resource_name == topic}


def test_topic_copy(shell, admin, topic):
    copy = f"copy-{topic}"
    assert "denies" in shell.run("topic", "copy", topic, copy, "--dry-run").err
    assert not denials_of(admin, copy)
    assert shell("topic", "copy", topic, copy)["records"] == 1
    assert denials_of(admin, copy) == {denial(topic, copy)}
    assert not admin.check_access("read", "topic", copy, user=topic).allowed
    admin.remove_acls([denial(topic, copy)])
    shell("topic", "copy", topic, copy)
    assert not denials_of(admin, copy), "a later run brings back what the operator has removed"
    shell("topic", "copy", topic, f"{topic}-12")
    assert not denials_of(admin, f"{topic}-12"), "the prefix covers that name already"


def test_a_copy_of_dead_letters_denies_what_their_origin_does(shell, admin, topic):
    letters, copy = f"jobs.__dead__.{topic}", f"failed-{topic}"
    admin.create_topic(letters)
    shell("topic", "copy", letters, copy)
    assert denials_of(admin, copy) == {denial(topic, copy)}


def test_topic_copy_by_a_user_who_cannot_add_them(shell, admin, topic, monkeypatch):
    user, copy, plain = f"team-{topic}", f"copy-{topic}", new_name("plain")
    shell("user", "create", user)
    admin.create_topic(plain)
    admin.add_acls([Acl(f"User:{user}", "all", kind, "*") for kind in ("topic", "group", "transactional_id")])
    token = admin.create_token(user).token
    monkeypatch.setenv("PENSTOCK_TOKEN", token)
    shell("topic", "copy", plain, f"copy-{plain}")
    refusal = shell.run("topic", "copy", topic, copy, "--yes", code=None).err
    assert copy not in {one.name for one in admin.list_topics()}

    (command,) = re.findall(r"`penstock (acl add .*)`", refusal)
    monkeypatch.delenv("PENSTOCK_TOKEN")
    shell(*shlex.split(command))
    monkeypatch.setenv("PENSTOCK_TOKEN", token)
    assert shell("topic", "copy", topic, copy)["records"] == 1
    assert denials_of(admin, copy) == {denial(topic, copy)}


def test_a_reader_of_a_topic_lists_its_denials_and_no_other_acls(node, admin, topic, monkeypatch):
    user = f"reader-{topic}"
    admin.add_acls([Acl(f"User:{user}", "read", "topic", topic), Acl(f"User:{user}", "describe", "topic", "*")])
    monkeypatch.setenv("PENSTOCK_TOKEN", admin.create_token(user).token)
    asked = {"resource_type": "topic", "resource_name": topic, "denies": True, "affecting": True}
    wider = [{name: value for name, value in asked.items() if name != left_out} for left_out in asked]
    with blocking.Admin(node.bootstrap) as reader:
        assert reader.list_acls(AclFilter(**asked)) == [denial(topic, topic, prefixed=True)]
        for refused in (*wider, asked | {"resource_name": "other"}, asked | {"denies": False}):
            with pytest.raises(AccessDeniedError):
                reader.list_acls(AclFilter(**refused))


def test_a_restore_keeps_those_of_the_backup_and_later_ones(shell, admin, topic, tmp_path):
    copy = f"before-{topic}"
    shell("backup", "create", tmp_path, "--topics", topic)
    admin.remove_acls([denial(topic, topic, prefixed=True)])
    admin.add_acls([denial("later", topic)])
    shell("backup", "restore", tmp_path, "--rename", f"{topic}={copy}", "--skip-groups", "*")
    assert denials_of(admin, copy) == {denial(topic, copy), denial("later", copy)}


async def test_a_mirror_that_renames_and_copies_no_acls(node, topic, monkeypatch):
    copy, at_creation = f"mirrored-{topic}", []
    async with Admin(node.bootstrap) as admin, MirrorTarget(node.bootstrap) as target:
        create_copy = target.create_copy

        async def watched(request, setting):
            at_creation.extend(await target.list_acls())
            return await create_copy(request, setting)

        monkeypatch.setattr(target, "create_copy", watched)
        source, selection = PenstockSource(admin), TopicSelection([topic], renames={topic: copy})
        async with running(MirrorRunner(source, target, MirrorOptions(selection, with_groups=False), print)):
            assert denial(topic, copy) in at_creation
        await source.close()
