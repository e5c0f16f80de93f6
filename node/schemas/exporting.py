"""ExportSchemas: returns the registry's changed subjects in pages, for a mirror to copy to another cluster. Pure."""

from collections.abc import Callable

from penstock.raft.metadata.image import MetadataImage
from penstock.raft.metadata.schemas import SchemaInfo, SubjectVersionInfo
from penstock.v1 import schema_service_pb2 as pb

PAGE_VERSIONS = 1_000
PAGE_BYTES = 2 * 1024 * 1024
"""A page ends with the version that reaches this size. Building a page blocks the event loop."""


def export_page(
    image: MetadataImage, request: pb.ExportSchemasRequest, may_read: Callable[[str], bool]
) -> pb.ExportSchemasResponse:
    """Return the page that a request asks for."""
    registry, size = image.schemas, 0
    page = pb.ExportSchemasResponse(
        compatibility={"": registry.compatibility},  # type: ignore[dict-item]  # an enum's number
        is_compatibility_named=bool(registry.compatibility),
        last_id=registry.last_schema_id,
        release_epoch=registry.release_epoch,
        metadata_version=image.version,
        cluster_uuid=image.cluster_uuid,
    )
    since_epoch, after = request.changed_after, (request.after_subject, request.after_version)
    for name in sorted(
        name for name, info in registry.subjects.items() if info.subject_epoch > since_epoch and name >= after[0]
    ):
        if not may_read(name):
            page.hidden_subjects += 1
            continue
        subject = registry.subjects[name]
        page.compatibility[name] = subject.compatibility  # type: ignore[assignment]  # an enum's number
        for version in (version for version in subject.versions if (name, version.version) > after):
            if size >= PAGE_BYTES or len(page.versions) >= PAGE_VERSIONS:
                page.has_more = True
                return page
            page.versions.append(version_message(name, version, registry.schemas[version.schema_id]))
            size += page.versions[-1].ByteSize()
    return page


def version_message(
    subject: str, version: SubjectVersionInfo, schema: SchemaInfo, *, with_text: bool = True
) -> pb.SchemaVersion:
    """Return a version as the gRPC API has it."""
    references = [pb.SchemaReference(name=r.name, subject=r.subject, version=r.version) for r in schema.references]
    content = pb.Schema(type=schema.type, references=references)  # type: ignore[arg-type]  # an enum's number
    if with_text:
        content.text = schema.text
    return pb.SchemaVersion(
        subject=subject, version=version.version, id=version.schema_id, schema=content, deleted=version.deleted
    )
