"""A node's registry, service and state machine in this process, reached as a mirror reaches them."""

from types import SimpleNamespace

from penstock.node.services.admin.schema_service import SchemaService
from penstock.v1 import schema_service_pb2 as pb
from tests.node.schemas.schema_node import SchemaNode

CONTEXT = SimpleNamespace(time_remaining=lambda: 30.0)


def fixed(number, name="F"):
    """A schema that differs from that of every other number."""
    return f'{{"type":"fixed","name":"{name}","size":{number}}}'


def user_of(name):
    return f'{{"type":"record","name":"User","fields":[{{"name":"f","type":"{name}"}}]}}'


class Registry(SchemaNode):
    """It has the calls of MirrorAdmin that copiers make."""

    def __init__(self):
        super().__init__()
        self.service = SchemaService(self.registrar)
        self.calls = []

    @property
    def image(self):
        return self.world.image.schemas

    @property
    def versions(self):
        return {name: [tuple(version) for version in one.versions] for name, one in self.image.subjects.items()}

    async def delete(self, subject, version=0, *, for_good=False):
        for permanent in (False, True) if for_good else (False,):
            request = pb.DeleteSchemasRequest(subject=subject, version=version, permanent=permanent)
            await self.service.DeleteSchemas(request, CONTEXT)

    async def export_schemas(self, request):
        self.calls.append("export")
        return await self.service.ExportSchemas(request, CONTEXT)

    async def import_schemas(self, request):
        self.calls.append("import")
        return await self.service.ImportSchemas(request, CONTEXT)

    async def release_schemas(self):
        return (await self.service.ReleaseSchemas(pb.ReleaseSchemasRequest(), CONTEXT)).was_locked
