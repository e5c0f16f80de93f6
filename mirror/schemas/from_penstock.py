"""Copies the schemas of a mirror's source if that is a Penstock cluster, by polling ExportSchemas for changes."""

from collections.abc import Callable

from penstock.client.errors import is_retriable, is_unknown
from penstock.mirror.admin import MirrorAdmin
from penstock.mirror.errors import MirrorError, OtherClusterError, SourceUnavailableError
from penstock.mirror.schemas.contents import RegistryContents, unless_default
from penstock.mirror.schemas.writer import SchemaPlan, SchemaWriter
from penstock.protocol.errors import PenstockError
from penstock.v1 import schema_service_pb2 as pb

ROUNDS = 20
"""The most rounds of reading changes, while the source changes so fast that each round has several pages."""


class PenstockSchemaCopier:
    """The `SchemaCopier` of a Penstock cluster. If nothing is new, `copy` is one call to the source.

    The source's user needs DESCRIBE on the cluster and READ on all subjects; the target's needs ALTER on the cluster.
    """

    def __init__(self, source: MirrorAdmin, target: MirrorAdmin, *, tell: Callable[[str], None] | None = None) -> None:
        """`tell` gets sentences about what cannot be copied as it is. Without it, they are logged."""
        self._source = source
        self.writer = SchemaWriter(target, tell)
        self._contents = RegistryContents()
        self._version = 0
        """The source's metadata version up to which `_contents` has all changes."""
        self._is_written = True
        self._cluster_uuid = ""

    async def plan(self) -> SchemaPlan:
        """Return what `copy` would do. Changes nothing. Raises what `copy` raises, but not for conflicts."""
        await self._read()
        return await self.writer.plan(self._contents)

    async def copy(self) -> None:
        """See SchemaCopier."""
        try:
            await self._read()
            if not self._is_written:
                await self.writer.write(self._contents)
                self._is_written = True
        except SourceUnavailableError:
            raise
        except MirrorError:  # the operator may fix it by a permanent deletion at the source, which is no listed change
            self._contents, self._version = RegistryContents(), 0
            raise

    async def _read(self) -> None:
        try:
            await self._read_changes()
            if self._contents.is_outdated:
                self._contents, self._version = RegistryContents(), 0
                await self._read_changes()
        except PenstockError as error:
            raise _source_error(error) from error

    async def _read_changes(self) -> None:
        """Read until all changes fit one page. Several pages are no consistent snapshot, and may lack a reference."""
        for _ in range(ROUNDS):
            first = page = await self._read_page(pb.ExportSchemasRequest(changed_after=self._version))
            while page.has_more:
                last = page.versions[-1]
                page = await self._read_page(
                    pb.ExportSchemasRequest(
                        changed_after=self._version, after_subject=last.subject, after_version=last.version
                    )
                )
            self._version = first.metadata_version
            if not first.has_more:
                return
        raise SourceUnavailableError("the source's schemas change faster than they can be read")

    async def _read_page(self, request: pb.ExportSchemasRequest) -> pb.ExportSchemasResponse:
        page = await self._source.export_schemas(request)
        if self._cluster_uuid not in {"", page.cluster_uuid}:
            raise OtherClusterError("another cluster answers at the source's address: check the address")
        self._cluster_uuid = page.cluster_uuid
        if page.hidden_subjects:
            raise MirrorError(
                f"the mirror's user may not read {page.hidden_subjects} of the source's subjects, whose schemas "
                "records may name: allow it READ on `subject:*` there"
            )
        if "" in page.compatibility and not page.is_compatibility_named:
            page.compatibility[""] = unless_default(page.compatibility[""])
        contents = self._contents
        is_same = (page.last_id, page.release_epoch) == (contents.last_id, contents.release_epoch)
        if page.versions or not is_same or not page.compatibility.items() <= contents.compatibility.items():
            self._is_written = False
        for version in page.versions:
            contents.put(version)
        contents.compatibility.update(page.compatibility)
        contents.last_id, contents.release_epoch = page.last_id, page.release_epoch
        return page


def _source_error(error: PenstockError) -> MirrorError:
    kind = SourceUnavailableError if is_retriable(error) or is_unknown(error) else MirrorError
    return kind(f"the source's schemas cannot be read: {error}")
