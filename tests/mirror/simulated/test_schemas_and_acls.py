"""ACLs and schemas between two simulated clusters."""

import pytest

from penstock.client.admin.access import Acl
from penstock.mirror.acls import copy_acls
from penstock.mirror.admin import MirrorAdmin
from penstock.mirror.schemas import PenstockSchemaCopier
from penstock.v1 import schema_service_pb2 as pb
from tests.commands import Commands
from tests.mirror.schemas.registries import Registry, fixed
from tests.simulation.scripted import simulated

pytestmark = pytest.mark.long


@simulated(nodes=1)
async def test_acls_decide_the_same_under_the_new_names(old):
    class Source:
        async def acls(self):
            return await source.list_acls(), []

        async def requires_login(self):
            return False

    new = old.another()
    async with MirrorAdmin(old.bootstrap) as source, MirrorAdmin(new.bootstrap) as target:
        await source.add_acls(
            [Acl("User:ann", "read", "topic", "*"), Acl("User:ann", "read", "topic", "pay", denies=True)]
        )
        names = {"orders": "eu.orders", "pay": "eu.pay"}
        assert (await copy_acls(Source(), target, names, validate_only=True)).added == 2
        assert await target.list_acls() == []
        first, again = [await copy_acls(Source(), target, names, validate_only=False) for _ in range(2)]
        assert (first.added, first.present, again.added, again.present) == (2, 0, 0, 2)
        assert "do not exist here: 'User:ann'" in first.notes[-2]
        checks = [await target.check_access("read", "topic", name, user="ann") for name in (*names.values(), "own")]
        assert [check.decided_by and not check.decided_by.denies for check in checks] == [True, False, None]


@simulated(nodes=1)
async def test_a_dry_run_names_the_subject_that_a_second_registry_would_replace(old, capsys):
    new = old.another()
    first = Registry()
    await first.import_schemas(pb.ImportSchemasRequest(last_id=100))
    await first.register("orders-value", fixed(1))
    async with MirrorAdmin(new.bootstrap) as target:
        await PenstockSchemaCopier(first, target).copy()
    async with MirrorAdmin(old.bootstrap) as source:
        await source.register_schema("orders-value", '"long"')
    refused = Commands(capsys, new.bootstrap).text("mirror", "run", "--from", old.bootstrap, "--dry-run", code=1)
    assert "another registry" in " ".join(refused.split())
