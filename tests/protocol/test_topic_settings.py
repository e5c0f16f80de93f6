"""The table of topic settings agrees with the .proto files and the typed classes, and each row works end to end."""

import subprocess
import sys
from dataclasses import fields
from pathlib import Path

import pytest
from google.protobuf.descriptor import FieldDescriptor as Field

from penstock.client import TopicConfig
from penstock.client.admin import topic_config as client
from penstock.internal.v1 import metadata_pb2
from penstock.protocol.topic_settings import TOPIC_SETTINGS, SettingType, TopicSetting
from penstock.raft.metadata import topic_config as node
from penstock.raft.metadata.command import COMPACTION_LEVEL, RESTORE_LEVEL, SCHEMA_LEVEL, SUPPORTED_LEVEL, level_of
from penstock.raft.metadata.records import config_of, config_record
from penstock.v1 import topic_service_pb2

API = topic_service_pb2.TopicConfig.DESCRIPTOR.fields_by_name
STORED = metadata_pb2.StoredTopicConfig.DESCRIPTOR.fields_by_name
WIRE_TYPES = {
    SettingType.DURATION: (Field.TYPE_MESSAGE, Field.TYPE_UINT64),
    SettingType.REPLICA_COUNT: (Field.TYPE_UINT32, Field.TYPE_UINT32),
    SettingType.CHOICE: (Field.TYPE_ENUM, Field.TYPE_UINT32),
    SettingType.INTEGER: (Field.TYPE_UINT32, Field.TYPE_UINT32),
    SettingType.BYTE_LIMIT: (Field.TYPE_UINT64, Field.TYPE_UINT64),
    SettingType.TEXT: (Field.TYPE_STRING, Field.TYPE_STRING),
    SettingType.RATIO: (Field.TYPE_DOUBLE, Field.TYPE_DOUBLE),
    SettingType.BOOLEAN: (Field.TYPE_BOOL, Field.TYPE_BOOL),
}
each_setting = pytest.mark.parametrize("setting", TOPIC_SETTINGS, ids=lambda setting: setting.name)


def test_messages_and_classes_have_exactly_the_settings_of_the_table() -> None:
    assert set(API) == {one.field for one in TOPIC_SETTINGS} | {"explicit", "lineage"}
    assert set(STORED) == {one.attribute for one in TOPIC_SETTINGS} | {"explicit", "lineage"}
    assert {field.name for field in fields(node.TopicConfig)} == set(STORED)
    assert [field.name for field in fields(TopicConfig)] == [one.name for one in TOPIC_SETTINGS]


def test_generated_files_are_current() -> None:
    script = Path(__file__).parents[2] / "proto" / "generate_settings.py"
    subprocess.run([sys.executable, script, "--check"], check=True)


def test_no_name_means_two_settings() -> None:
    names = [name for one in TOPIC_SETTINGS for name in {one.name, one.field, one.kafka_name, *one.aliases} - {""}]
    assert len(names) == len(set(names))


@each_setting
def test_fields_have_the_type_of_their_row(setting: TopicSetting) -> None:
    api, stored = API[setting.field], STORED[setting.attribute]
    assert (api.type, stored.type) == WIRE_TYPES[setting.type]
    assert stored.has_presence == (setting.feature_level > 1 or setting.default is None)
    if setting.type is SettingType.CHOICE:
        assert {choice.number for choice in setting.choices} == set(api.enum_type.values_by_number) - {0}
        assert all(str(choice.number) in setting.legend for choice in setting.choices)
    else:
        assert api.has_presence
    if setting.type is SettingType.DURATION:
        assert api.message_type.full_name == "google.protobuf.Duration"
    else:
        assert setting.default is not None


@each_setting
def test_a_value_is_stored_at_its_feature_level_and_comes_back(setting: TopicSetting) -> None:
    value = {
        SettingType.CHOICE: next((one.name for one in setting.choices if one.number != setting.default), None),
        SettingType.TEXT: "state=copying&cluster=x&topic=x&topic_id=&token=",  # which `mirror` takes too
        SettingType.RATIO: 0.125,
        SettingType.BOOLEAN: not setting.default,
    }.get(setting.type, setting.least + 2)
    needed = {"remote_storage": True} if setting.name.startswith("local_retention") else {}
    record = config_record(node.initial(client.config_message({setting.name: value, **needed}), 3))
    assert getattr(client.config_of(config_of(record).to_proto()), setting.name) == value
    command = metadata_pb2.MetadataCommand(create_topic=metadata_pb2.CreateTopic(config=record))
    assert setting.feature_level <= level_of(command) <= SUPPORTED_LEVEL


def test_released_settings_keep_their_feature_levels() -> None:
    released = [1] * 7 + [COMPACTION_LEVEL] * 6 + [SCHEMA_LEVEL] * 2 + [RESTORE_LEVEL]
    assert [one.feature_level for one in TOPIC_SETTINGS[: len(released)]] == released
