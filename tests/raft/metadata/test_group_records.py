"""Groups in snapshots: encoded anew only where they changed, and then as protobuf would have done it."""

from dataclasses import replace

import pytest

from penstock.internal.v1 import metadata_pb2 as pb
from penstock.raft.metadata import records
from penstock.raft.metadata.image import (
    EMPTY_IMAGE,
    ConsumerGroupMetadata,
    GroupMemberInfo,
    GroupPartition,
    MetadataImage,
)
from penstock.raft.metadata.records import GroupSnapshotEncoder, encode_image


def group(name: str, generation: int) -> ConsumerGroupMetadata:
    owned = {GroupPartition(b"t" * 16, index): generation for index in range(generation)}
    member = GroupMemberInfo("m", topics=("t",), owned=owned, target=frozenset(owned))
    return ConsumerGroupMetadata(name, generation, generation, 1, {"m": member})


def image(*groups: ConsumerGroupMetadata) -> MetadataImage:
    return replace(EMPTY_IMAGE, version=7, feature_level=4, groups={one.group_id: one for one in groups})


def test_snapshots_one_after_the_other_are_what_protobuf_makes_of_each() -> None:
    encoder = GroupSnapshotEncoder()
    a, b, c = group("a", 1), group("b", 200), group("c", 3)
    for present in (image(), image(c, a), image(c, a, b), image(c, replace(b, generation=300)), image(c)):
        encoded = encode_image(present, encoder)
        assert encoded == pb.MetadataSnapshot.FromString(encoded).SerializeToString(deterministic=True)
        assert encoded == encode_image(present)


def test_only_what_changed_is_encoded_anew(monkeypatch: pytest.MonkeyPatch) -> None:
    encoder = GroupSnapshotEncoder()
    a, b = group("a", 1), group("b", 2)
    encoder.encode({"a": a, "b": b})
    made: list[ConsumerGroupMetadata] = []

    def note(one: ConsumerGroupMetadata) -> pb.GroupRecord:
        made.append(one)
        return pb.GroupRecord()

    monkeypatch.setattr(records, "group_record", note)
    changed = replace(b, generation=3)
    encoder.encode({"a": a, "b": changed})
    assert made == [changed]
