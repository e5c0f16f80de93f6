"""Has records scanned and encoded in a process of their own, with the schemas that the caller may read."""

import asyncio
import contextlib
import logging
from collections.abc import Collection, Iterable, Sequence

from penstock.internal.v1 import console_records_pb2 as pb
from penstock.node.console.records.worker_limits import TASK_CPU_S
from penstock.node.guard.access.authorizer import PERMISSIONS
from penstock.node.process.task_loop import MEMORY_BYTES
from penstock.node.process.task_process import TaskProcess
from penstock.node.schemas.authorization import readable_places
from penstock.node.schemas.registrar import SchemaRegistrar
from penstock.node.schemas.registry import used_schemas
from penstock.protocol.errors import PenstockError, from_status
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.schemas import SchemaRegistryImage

_log = logging.getLogger(__name__)

COMMAND = ("-P", "-m", "penstock.node.console.records.worker.main")
MAX_SCHEMA_CHARACTERS = 8 * 1024 * 1024
"""The most text of schemas that one call of the console applies."""
CATCH_UP_S = 1.0
_TOO_MUCH = f"takes more than {TASK_CPU_S:.0f} s or {MEMORY_BYTES >> 20} MiB"


class RecordProcess:
    """The process that reads records for all callers of a node's console. Loop thread only."""

    def __init__(self, registrar: SchemaRegistrar) -> None:
        self._registrar = registrar
        self._process = TaskProcess(COMMAND, "requests for records")

    def for_call(self) -> RecordTasks:
        """Return the means by which one call has its tasks done."""
        return RecordTasks(self._process, self._registrar)

    async def close(self) -> None:
        """End the process."""
        await self._process.close()


class RecordTasks:
    """The tasks of one call. They run one after the other, and share their schemas."""

    def __init__(self, process: TaskProcess, registrar: SchemaRegistrar) -> None:
        self._process, self._registrar = process, registrar
        self._turn = asyncio.Lock()
        self._schemas: dict[int, pb.TaskSchema] = {}
        self._characters = 0
        self._has_caught_up = False
        self._refusal = ""  # why no schema is applied any more

    async def scan(self, task: pb.ScanTask) -> pb.RecordAnswer:
        """Scan batches. What would end the process when it is decoded stays bytes. Raises PenstockError."""
        async with self._turn:
            while True:
                answer = await self._run(pb.RecordTask(scan=task, schemas=self._schemas))
                if answer is None:
                    self._stop_decoding(task)
                elif not await self._add(answer.unknown_schemas):
                    return answer

    async def encode(self, task: pb.EncodeTask) -> bytes:
        """Encode a key or value. Raises INVALID_ARGUMENT if it does not fit, and other PenstockErrors."""
        await self._add([task.schema_id])
        answer = await self._run(pb.RecordTask(encode=task, schemas=self._schemas))
        if answer is None:
            raise PenstockError(Reason.INVALID_ARGUMENT, f"encoding it {_TOO_MUCH}")
        return answer.encoded

    @property
    def registry(self) -> SchemaRegistryImage:
        """The schemas as this node knows them."""
        return self._registrar.registry

    async def spell(self, text: str, schema_ids: Collection[int]) -> Sequence[bytes] | None:
        """Return the keys of these schemas that are shown as a text, or None if they cannot all be listed."""
        await self._add(schema_ids)
        task = pb.SpellTask(schema_ids=schema_ids, text=text)
        answer = await self._run(pb.RecordTask(spell=task, schemas=self._schemas))
        return None if answer is None or answer.has_other_spellings else answer.spellings

    async def catch_up(self) -> None:
        """Wait briefly, and once in a call, for schemas that were registered a moment ago."""
        if not self._has_caught_up:
            self._has_caught_up = True
            with contextlib.suppress(PenstockError, TimeoutError):
                await asyncio.wait_for(self._registrar.catch_up(), CATCH_UP_S)

    async def _run(self, task: pb.RecordTask) -> pb.RecordAnswer | None:
        data = await self._process.run(task.SerializeToString(), PERMISSIONS.get().identity.user)
        answer = None if data is None else pb.RecordAnswer.FromString(data)
        if answer is not None and answer.HasField("error"):
            raise from_status(answer.error)
        return answer

    def _stop_decoding(self, task: pb.ScanTask) -> None:
        where = f"partition {task.span.partition} of {task.topic!r}, offsets {task.span.start} to {task.span.end - 1}"
        _log.warning("%s have ended the process that reads records for the console", where)
        if self._refusal or not self._schemas:
            raise PenstockError(Reason.INVALID_ARGUMENT, f"reading {where} {_TOO_MUCH}: use `penstock consume`")
        self._refusal = f"decoding this record or one near it {_TOO_MUCH}"
        self._schemas = {one: pb.TaskSchema(problem=self._refusal) for one in self._schemas}

    async def _add(self, schema_ids: Iterable[int]) -> bool:
        """Add those of the schemas that exist, with all that they use. Return whether there were any."""
        wanted = set(schema_ids) - self._schemas.keys()
        if not wanted <= self._registrar.registry.schemas.keys():  # most of these are bytes that only look like ids
            await self.catch_up()
        known = sorted(wanted & self._registrar.registry.schemas.keys())
        for schema_id in known:
            for used in used_schemas(self._registrar.registry, [("", schema_id)]):
                if used.schema_id not in self._schemas:
                    self._schemas[used.schema_id] = await self._schema(used.schema_id)
        return bool(known)

    async def _schema(self, schema_id: int) -> pb.TaskSchema:
        schema = self._registrar.registry.schemas.get(schema_id)
        place = None if schema is None else next(readable_places(PERMISSIONS.get(), schema), None)
        if schema is None or place is None:
            return pb.TaskSchema(problem=f"you may not READ any subject that has schema {schema_id}")
        if self._refusal or self._characters > MAX_SCHEMA_CHARACTERS:
            return pb.TaskSchema(problem=self._refusal or "these records have too many schemas: search for fewer")
        text = await self._registrar.serialized(schema)
        self._characters += len(text)
        await asyncio.sleep(0)  # each text is decompressed on the event loop
        return pb.TaskSchema(
            name=f"{place.subject} version {place.version}",
            type=schema.type,  # type: ignore[arg-type]  # an enum's number
            text=text,
            references={reference.name: reference.schema_id for reference in schema.references},
        )
