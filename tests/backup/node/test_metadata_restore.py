"""How a node applies the metadata entries of a backup, also those of earlier versions."""

from dataclasses import replace

import pytest

from penstock.internal.v1.metadata_pb2 import MetadataCommand
from penstock.node.cluster.metadata_restore import MetadataRestorer
from penstock.protocol.errors import PenstockError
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


class CountingNode(SchemaNode):
    """A node that is also the controller for producer ids."""

    async def allocate_producer_ids(self, count, timeout_s):
        self._commit(count=count)

    async def skip_producer_ids(self, at_least, origins, timeout_s):
        self._commit(at_least=at_least, origins=origins)

    def _commit(self, **fields):
        assert not self.world.do(allocate_producer_ids=fields).refusal
        self.view.publish(self.world.image)

    async def restore(self, commands, *, validate_only=False):
        """Return the number of commits."""
        before = self.world.index
        await MetadataRestorer(self.view, self).restore(map(encode, commands), 1.0, validate_only=validate_only)
        return self.world.index - before


RECOVERED = replace(World.with_nodes().image, cluster_uuid="lost", next_producer_id=200_000_000)


async def test_the_count_of_producer_ids_takes_one_commit_and_its_repetition_none():
    node = CountingNode()
    assert [await node.restore(commands_of(RECOVERED)) for _ in range(2)] == [1, 0]
    assert node.world.image.next_producer_id == RECOVERED.next_producer_id


async def test_the_blocks_of_an_earlier_version_take_one_commit():
    node = CountingNode()
    assert await node.restore([MetadataCommand(allocate_producer_ids={"count": 1_000_000})] * 200) == 1
    assert node.world.image.next_producer_id == RECOVERED.next_producer_id


async def test_a_count_that_would_use_up_the_producer_ids_is_refused():
    with pytest.raises(PenstockError, match="producer ids are more than"):
        await CountingNode().restore([MetadataCommand(allocate_producer_ids={"at_least": 2**62})])


@pytest.mark.parametrize("validate_only", [True, False])
async def test_the_same_schemas_under_other_ids_are_refused_before_any_change(validate_only):
    source, target = World.with_nodes(), World.with_nodes()
    source.do(allocate_producer_ids={"count": 1})
    for world, names in ((source, "ab"), (target, "ba")):
        for name in names:
            register(world, name, name)
    before = target.image
    with pytest.raises(PenstockError, match="has id 2 already"):
        await CountingNode(target).restore(commands_of(source.image), validate_only=validate_only)
    assert target.image is before
