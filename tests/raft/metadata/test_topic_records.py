"""Topics in snapshots: encoded anew only where they changed, in portions, and as protobuf would have done it."""

import random
from dataclasses import replace

import pytest

from benchmarks.metadata.metadata_steps import large_image
from penstock.internal.v1 import metadata_pb2 as pb
from penstock.raft.metadata import machine, records
from penstock.raft.metadata.image import TopicInfo
from tests.raft.metadata.generated_images import images


@pytest.mark.parametrize("seed", range(5))
def test_successive_snapshots_are_what_protobuf_makes_of_each(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(machine, "PARTITIONS_AT_ONCE", 10)
    state, rng = machine.MetadataStateMachine(lambda _: None), random.Random(seed)
    for image in images(seed):
        state.image = image
        if rng.random() < 0.5:
            state.prepare_snapshot()
        if rng.random() < 0.5:
            plain = pb.MetadataSnapshot.FromString(records.encode_image(replace(image, topics={})))
            plain.topics.extend(records._topic_record(image.topics[key]) for key in sorted(image.topics))
            assert state.snapshot() == plain.SerializeToString(deterministic=True)
            assert records.decode_image(state.snapshot()) == image


def test_each_round_encodes_a_portion_of_what_changed(monkeypatch: pytest.MonkeyPatch) -> None:
    made: list[TopicInfo] = []
    monkeypatch.setattr(records, "_topic_field", lambda topic: made.append(topic) or b"")
    monkeypatch.setattr(machine, "PARTITIONS_AT_ONCE", 200)
    state = machine.MetadataStateMachine(lambda _: None)
    state.image = large_image(5, 5, 100, random.Random(0))
    assert [(state.prepare_snapshot(), len(made)) for _ in range(3)] == [(False, 2), (False, 4), (True, 5)]
    state.snapshot()
    changed = replace(made[0], config_epoch=7)
    state.image = replace(state.image, topics={**state.image.topics, changed.topic_id: changed})
    assert state.prepare_snapshot()
    state.snapshot()
    assert made[5:] == [changed]
