"""`--users` between two secured clusters, with the rights that the manual gives the mirror."""

import asyncio
import contextlib
import json
import shlex
from dataclasses import dataclass

import pytest

from penstock.client import Acl, Admin, PenstockError, Producer
from penstock.client.local.plan import make_plan
from penstock.client.local.ports import free_ports
from penstock.client.security.credentials import credentials_from
from penstock.mirror.admin import MirrorAdmin
from penstock.mirror.errors import MirrorError
from penstock.mirror.penstock_source import PenstockSource
from penstock.mirror.preview import preview_mirror
from penstock.mirror.runner import MirrorOptions, MirrorRunner
from penstock.mirror.target import MirrorTarget
from penstock.mirror.topics import TopicSelection
from penstock.mirror.users import PROMOTED
from penstock.protocol.reasons import Reason
from tests import nodes
from tests.commands import exit_code
from tests.mirror.cluster.test_later_acls import running
from tests.waiting import poll_until

pytestmark = pytest.mark.long
READS_USERS = [Acl("User:reader", operation, "cluster", "kafka-cluster") for operation in ("read", "read_users")]
AT_SOURCE = ["read topic *", "describe group *", "describe cluster kafka-cluster"]
AT_TARGET = ["all topic *", "all group *", "alter cluster kafka-cluster"]


@pytest.fixture(scope="module")
def brokers(tmp_path_factory):
    plans = [make_plan(free_ports(2), secure=True) for _ in range(2)]
    source, target = (nodes.formatted(tmp_path_factory.mktemp("site"), plan) for plan in plans)
    with nodes.running(source), nodes.running(target):
        yield source, target


def login(broker, token):
    """These brokers ask every client for a certificate, but a token decides who it is."""
    return credentials_from({**broker.client_environment, "PENSTOCK_TOKEN": token})


@dataclass
class Sites:
    brokers: tuple
    there: Admin
    here: Admin
    source: PenstockSource
    target: MirrorTarget
    name: str
    """The name of a team's user and topic."""
    reader_token: str
    told: list

    @property
    def options(self):
        return MirrorOptions(TopicSelection([f"{self.name}*"]), with_groups=False, with_users=True)

    def mirror(self):
        return running(MirrorRunner(self.source, self.target, self.options, self.told.append))

    async def is_valid(self, token):
        async with Admin(self.brokers[1].bootstrap, credentials=login(self.brokers[1], token.token)) as admin:
            try:
                return (await admin.identity()).user == self.name
            except PenstockError as error:
                if error.reason is not Reason.UNAUTHENTICATED:
                    raise
                return False

    async def hears(self, words):
        async def holds():
            return any(words in line for line in self.told)

        await poll_until(holds)

    async def typed(self, line):
        """Run a command as the target's administrator."""
        source, target = self.brokers
        environment = {
            **target.client_environment,
            "PENSTOCK_BOOTSTRAP": target.bootstrap,
            "PENSTOCK_MIRROR_FROM": source.bootstrap,
            **{name.replace("_", "_MIRROR_FROM_", 1): value for name, value in source.client_environment.items()},
            "PENSTOCK_MIRROR_FROM_TOKEN": self.reader_token,
        }
        return await asyncio.to_thread(exit_code, *shlex.split(line), variables=environment)


@pytest.fixture
async def sites(brokers, request, monkeypatch, tmp_path):
    monkeypatch.setenv("PENSTOCK_HOME", str(tmp_path))
    for name in ("runner.TOPICS_MS", "runner.TOPICS_SOON_MS", "runner.WATCH_MS", "users.USERS_MS"):
        monkeypatch.setattr(f"penstock.mirror.{name}", 100)
    async with contextlib.AsyncExitStack() as stack:
        enter, name = stack.enter_async_context, request.node.name[5:40]
        there, here = [
            await enter(Admin(one.bootstrap, credentials=credentials_from(one.client_environment))) for one in brokers
        ]
        await there.add_acls([*READS_USERS, *(Acl("User:reader", *words.split()) for words in AT_SOURCE)])
        await here.add_acls([Acl("User:mirror", *words.split()) for words in AT_TARGET])
        reader, mirror = (await there.create_token("reader")).token, (await here.create_token("mirror")).token
        await there.add_acls([Acl(f"User:{name}", "all", "topic", name, prefixed=True)])
        await there.create_topic(name, 1)
        source = PenstockSource(await enter(MirrorAdmin(brokers[0].bootstrap, credentials=login(brokers[0], reader))))
        stack.push_async_callback(source.close)
        target = await enter(MirrorTarget(brokers[1].bootstrap, credentials=login(brokers[1], mirror)))
        yield Sites(brokers, there, here, source, target, name, reader, [])


async def test_tokens_and_revocations_follow_and_are_told_once(sites):
    first, own = await sites.there.create_token(sites.name), await sites.here.create_token(sites.name)
    preview = await preview_mirror(sites.source, sites.target, sites.options)
    assert any(first.details.token_id in change for change in preview.added["users"])
    assert not await sites.is_valid(first)
    async with sites.mirror():
        assert await sites.is_valid(first)
        second = await sites.there.create_token(sites.name)
        await sites.hears(second.details.token_id)
        await sites.there.revoke_token(first.details.token_id, sites.name)
        await sites.hears(f"remove token {first.details.token_id!r}")
    assert [await sites.is_valid(one) for one in (first, second, own)] == [False, True, True]
    assert len(set(sites.told)) == len(sites.told)
    assert not any(one.token[-20:] in line for one in (first, second) for line in sites.told)


async def test_a_source_that_refuses_removes_nothing_and_stops_no_topic(sites):
    token, later = await sites.there.create_token(sites.name), f"{sites.name}.later"
    command = "`penstock acl add reader --read cluster`"

    async def has_arrived():
        return later in await sites.target.topics()

    async with sites.mirror():
        await sites.there.remove_acls(READS_USERS)
        await sites.hears(command)
        await sites.there.create_topic(later, 1)
        await poll_until(has_arrived)
        assert await sites.is_valid(token)
        await sites.there.add_acls(READS_USERS)
        await sites.hears("follow the source again")
    assert sum(command in line for line in sites.told) == 1
    await sites.there.remove_acls(READS_USERS[1:])  # as after an upgrade from 0.22
    with pytest.raises(MirrorError, match=command):
        await MirrorRunner(sites.source, sites.target, sites.options, sites.told.append).run()
    promote = f"mirror promote {sites.name} --quiet-time 0 --no-schemas"
    assert [await sites.typed(promote), await sites.typed(f"{promote} --no-users")] == [1, 0]


async def test_a_planned_switch_takes_the_last_tokens_and_then_none(sites, capsys):
    old = await sites.there.create_token(sites.name)
    async with sites.mirror():
        await sites.there.add_acls([Acl(f"User:{sites.name}", "write", "topic", sites.name, denies=True)])
        await sites.hears("stops these producers here too")
    new = await sites.there.create_token(sites.name)
    await sites.there.revoke_token(old.details.token_id, sites.name)
    assert await sites.typed(f"mirror promote {sites.name} --quiet-time 0 --no-schemas --format json") == 0
    assert [await sites.is_valid(old), await sites.is_valid(new)] == [False, True]
    [note] = [one for one in json.loads(capsys.readouterr().out)["notes"] if "stops these producers" in one]
    assert await sites.typed(note.split("`")[1].removeprefix("penstock ") + " --yes") == 0

    await sites.there.revoke_token(new.details.token_id, sites.name)
    await sites.there.create_topic(f"{sites.name}.late", 1)
    async with sites.mirror():
        await sites.hears(f"delete these topics here: {sites.name!r}")
        await sites.hears(f"is not copied yet: {PROMOTED}")
    assert f"{sites.name}.late" not in await sites.target.topics()
    async with Producer(sites.brokers[1].bootstrap, credentials=login(sites.brokers[1], new.token)) as producer:
        assert (await producer.send_and_wait(sites.name, b"first")).offset == 0


async def test_a_denial_for_everybody_holds_here_and_a_leftover_stops_no_start(sites, capsys):
    token, denial = await sites.there.create_token(sites.name), Acl("User:*", "write", "topic", "*", denies=True)
    async with sites.mirror():
        await sites.there.add_acls([denial])
        await sites.hears(f"add the ACL that denies 'User:{sites.name}'")
    assert await sites.typed(f"mirror promote {sites.name} --quiet-time 0 --no-schemas --format json") == 0
    [note] = [one for one in json.loads(capsys.readouterr().out)["notes"] if "stops these producers" in one]
    assert await sites.typed(note.split("`")[1].removeprefix("penstock ") + " --yes") == 0
    async with Producer(sites.brokers[1].bootstrap, credentials=login(sites.brokers[1], token.token)) as producer:
        assert (await producer.send_and_wait(sites.name, b"first")).offset == 0

    await sites.there.remove_acls([denial])
    await sites.there.delete_topic(sites.name)
    await sites.there.create_topic(f"{sites.name}.new", 1)
    await sites.there.revoke_token(token.details.token_id, sites.name)
    async with sites.mirror():
        assert f"{sites.name}.new" in await sites.target.topics()
        assert not await sites.is_valid(token)
    options = MirrorOptions(TopicSelection(), with_groups=False)
    async with running(MirrorRunner(sites.source, sites.target, options, sites.told.append)):
        assert sum("no longer kept in step" in line for line in sites.told) == 1
