"""A registrar on a state machine of its own: commands are applied at once, and schemas are read in this process."""

from penstock.internal.v1 import controller_pb2, schemas_pb2
from penstock.internal.v1 import metadata_pb2 as metadata
from penstock.node.schemas.checking import SchemaCheckWorker
from penstock.node.schemas.registrar import SchemaRegistrar, SchemaRegistration
from penstock.node.schemas.registry import SubmittedSchema, UnresolvedSchemaReference
from penstock.raft.metadata.view import MetadataCache
from penstock.v1 import schema_service_pb2 as v1
from tests.raft.metadata.metadata_world import World

INT, LONG, STRING = '"int"', '"long"', '"string"'


def record(*fields: str, name: str = "R") -> str:
    """An Avro record. A field is `name`, or `name=` with a default; all are strings."""
    parts = [
        f'{{"name":"{field.rstrip("=")}","type":"string"' + (',"default":""}' if field.endswith("=") else "}")
        for field in fields
    ]
    return f'{{"type":"record","name":"{name}","fields":[{",".join(parts)}]}}'


class SchemaNode:
    """The registry of one node, which is the controller as well."""

    def __init__(self, world: World | None = None, **levels: int) -> None:
        self.world = world or World.with_nodes(**levels)
        self.view = MetadataCache(self.world.image)
        self.checker = SchemaCheckWorker()
        self.tasks = 0
        self.barriers = 0
        self.before_change: list[object] = []
        self.registrar = SchemaRegistrar(self.view, lambda: True, self, self, self.barrier)

    async def run(self, task: schemas_pb2.SchemaTask) -> schemas_pb2.SchemaAnswer:
        self.tasks += 1
        return self.checker.answer(schemas_pb2.SchemaTask.FromString(task.SerializeToString()))

    async def close(self) -> None:
        pass

    async def barrier(self, timeout_s: float) -> int:
        self.barriers += 1
        self.view.publish(self.world.image)
        return self.world.index

    async def alter_schemas(
        self, request: controller_pb2.AlterSchemasRequest, timeout_s: float
    ) -> controller_pb2.AlterSchemasResponse:
        if self.before_change:
            await self.before_change.pop()()  # type: ignore[operator]
        kind = str(request.WhichOneof("change"))
        names = {"register": "register_schema", "delete": "delete_schemas", "configure": "configure_schemas"}
        result = self.world.do(**{names[kind]: getattr(request, kind)})
        self.view.publish(self.world.image)
        return controller_pb2.AlterSchemasResponse(result=result, metadata_version=self.world.index)

    async def register(
        self, subject: str, text: str, *uses: tuple[str, str, int], **options: object
    ) -> tuple[int, int]:
        """Register an Avro schema. Return its id and version."""
        draft = SubmittedSchema(v1.SCHEMA_TYPE_AVRO, text, tuple(UnresolvedSchemaReference(*use) for use in uses))
        found = await self.registrar.register(SchemaRegistration(subject, draft, **options), 1.0)  # type: ignore[arg-type]
        return found.version.schema_id, found.version.version

    async def configure(self, subject: str = "", **rules: int) -> None:
        await self.registrar.configure(metadata.ConfigureSchemas(subject=subject, **rules), 1.0)
