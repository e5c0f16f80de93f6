"""Backups of earlier versions, which delete schemas in the order of their subjects' names."""

import pytest

from penstock.node.cluster.metadata_restore import MetadataRestorer
from penstock.raft.metadata.command import encode
from penstock.raft.metadata.recreation import commands_of
from tests.node.schemas.schema_node import SchemaNode
from tests.raft.metadata.metadata_world import World
from tests.raft.metadata.schema_world import delete, register


@pytest.mark.parametrize("is_user_deleted", [True, False])
async def test_a_deletion_that_comes_too_early_does_not_end_the_restore(is_user_deleted):
    source, target = World.with_nodes(), SchemaNode()
    register(source, "a", "base")
    delete(source, "a")
    register(source, "b", "user", ("a", 1))
    if is_user_deleted:
        delete(source, "b")
    commands = sorted(commands_of(source.image), key=lambda command: command.delete_schemas.subject)
    kept = await MetadataRestorer(target.view, target).restore(map(encode, commands), 1.0, validate_only=False)
    live = [name for name, subject in target.world.image.schemas.subjects.items() if subject.live]
    not_deleted = (["a", "b"], ["versions of subject a that are deleted in the backup"])
    assert (live, kept) == (([], []) if is_user_deleted else not_deleted)
