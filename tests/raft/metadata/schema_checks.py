"""What holds in every schema registry, and between one and the next."""

from penstock.raft.metadata.schemas import SchemaRegistryImage, SubjectAndVersion, replaced_subject


def check_registry(registry: SchemaRegistryImage) -> None:
    """Every schema has a version, every version a schema, and what a schema refers to exists."""
    places: dict[int, list[SubjectAndVersion]] = {}
    for name in sorted(registry.subjects):
        subject = registry.subjects[name]
        numbers = [version.version for version in subject.versions]
        assert numbers == sorted(set(numbers))
        assert max(numbers, default=0) <= subject.last_version
        assert subject.versions or subject.compatibility or subject.mode
        assert subject.copied <= set(numbers)
        for version in subject.versions:
            places.setdefault(version.schema_id, []).append(SubjectAndVersion(name, version.version))
    assert {schema_id: list(schema.places) for schema_id, schema in registry.schemas.items()} == places
    assert {schema.fingerprint: schema_id for schema_id, schema in registry.schemas.items()} == registry.schema_ids
    assert max(registry.schemas, default=0) <= registry.last_schema_id
    assert registry.versions == sum(map(len, places.values()))
    assert registry.stored_bytes == sum(len(schema.record) for schema in registry.schemas.values())
    for schema in registry.schemas.values():
        for ref in schema.references:
            version = registry.subjects[ref.subject].version(ref.version)
            assert version is not None
            assert version.schema_id == ref.schema_id


def repeats(registry: SchemaRegistryImage) -> int:
    """Count the live versions whose schema an earlier live version of their subject has too."""
    return sum(len(one.live) - len({each.schema_id for each in one.live}) for one in registry.subjects.values())


def check_step(old: SchemaRegistryImage, new: SchemaRegistryImage) -> None:
    """An id always means the same schema, and new ones are above all earlier ones or chosen by an import."""
    assert new.last_schema_id >= old.last_schema_id
    for schema_id in old.schemas.keys() & new.schemas.keys():
        was, now = old.schemas[schema_id], new.schemas[schema_id]
        if was.references == now.references:
            assert was.fingerprint == now.fingerprint
        else:  # a mirror has replaced a version to which it refers
            assert (old.locked, was.type, was.text) == (True, now.type, now.text)
            assert [(r.name, r.schema_id) for r in was.references] == [(r.name, r.schema_id) for r in now.references]
    for name in old.subjects.keys() & new.subjects.keys():
        before, after = old.subjects[name], new.subjects[name]
        assert after.subject_epoch > before.subject_epoch or after == before
        kept = {version.version: version.schema_id for version in before.versions}
        for version in after.versions:
            if (former := kept.get(version.version, version.schema_id)) != version.schema_id:
                assert old.locked
                assert version.version in before.copied
                assert (replaced_subject(name), former) in new.schemas[former].places
