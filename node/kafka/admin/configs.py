"""Kafka's DescribeConfigs, AlterConfigs and IncrementalAlterConfigs.

The settings of topics and share groups can be changed. Those of nodes are read-only.

A topic's `config.foreign` has settings stored as Kafka's text: those without effect in Penstock, and those of SETTINGS
whose value in effect differs from the text. A "step" is a change of one setting; the value None resets it.
"""

import contextlib
import math
from collections.abc import Coroutine, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Any, NamedTuple

from penstock.node.cluster.controller.topics import default_factor, factor_of
from penstock.node.guard.access.call_rules import CLUSTER, CLUSTER_NAME
from penstock.node.guard.access.call_rules import GROUP as RESOURCE_GROUP
from penstock.node.guard.access.call_rules import TOPIC as RESOURCE_TOPIC
from penstock.node.kafka.admin.topic_settings import (
    BROKER_NAMES,
    DEFAULTS_WITHOUT_EFFECT,
    RULES,
    SETTINGS,
    ConfigType,
    TopicConfigChange,
    change,
    in_kafkas_words,
    rule_of,
    value_of,
    with_item,
    without_item,
)
from penstock.node.kafka.api import MAX_CONTROLLER_S, KafkaApi, RequestContext, wait_for_metadata
from penstock.node.kafka.errors import ErrorCode, code_of
from penstock.node.kafka.messages import alter_configs as replacing
from penstock.node.kafka.messages import incremental_alter_configs as incremental
from penstock.node.kafka.messages.describe_configs import (
    DESCRIBE_CONFIGS_REQUEST,
    DESCRIBE_CONFIGS_RESPONSE,
    DescribeConfigsRequest,
    DescribeConfigsResource,
    DescribeConfigsResourceResult,
    DescribeConfigsResponse,
    DescribeConfigsResult,
    DescribeConfigsSynonym,
)
from penstock.node.kafka.shared_limits import IDLE_S, MAX_FRAME_BYTES, MAX_RESPONSE_BYTES
from penstock.node.kafka.shares import settings as share_settings
from penstock.node.kafka.shares.administration import alter_share_group, settings_of_group
from penstock.node.kafka.topic_lookup import valid_topic_of
from penstock.node.settings.config import Endpoint, NodeConfig
from penstock.node.settings.topic_defaults import TopicDefaults
from penstock.protocol.errors import PenstockError
from penstock.protocol.limits import MAX_GROUP_MEMBERS, MAX_OFFSET_METADATA
from penstock.protocol.reasons import Reason
from penstock.protocol.topic_settings import DEFAULT_REPLICATION_FACTOR, TOPIC_SETTINGS
from penstock.raft.metadata.image import OFFSETS_TOPIC, TRANSACTIONS_TOPIC, MetadataImage, TopicInfo
from penstock.raft.metadata.topic_config import TopicConfig, defaults
from penstock.raft.metadata.topic_rules import has_default_minimum
from penstock.v1 import topic_service_pb2 as pb

TOPIC, BROKER, GROUP = 2, 4, 32
"""Kafka's types of resources."""
OF_TOPIC, OF_NODE, DEFAULT, OF_GROUP = 1, 4, 5, 8
"""Kafka's sources of a setting's value."""
SET, DELETE, APPEND, SUBTRACT = range(4)
"""Operations of IncrementalAlterConfigs."""
_FIXED: dict[str, bool | int | str] = {
    "connections.max.idle.ms": int(1000 * IDLE_S),
    "fetch.max.bytes": MAX_RESPONSE_BYTES,
    "group.max.size": MAX_GROUP_MEMBERS,
    "log.cleaner.enable": True,
    "offset.metadata.max.bytes": MAX_OFFSET_METADATA,
    "socket.request.max.bytes": MAX_FRAME_BYTES,
}
"""The broker settings that are the same on all nodes."""
_KINDS = {"listeners": ConfigType.LIST} | dict.fromkeys(
    ("connections.max.idle.ms", "log.cleaner.backoff.ms", "replica.lag.time.max.ms"), ConfigType.LONG
)
"""The types of broker settings that their values do not tell."""


class ConfigEntry(NamedTuple):
    """A setting as Kafka's tools show it."""

    name: str
    value: str
    source: int
    kind: ConfigType


def shown(config: TopicConfig, replication_factor: int, of_operator: TopicDefaults | None = None) -> list[ConfigEntry]:
    """Return all settings of a topic, each marked as set, as the operator's default, or as default.

    Tools compare the set ones with their own, and some refuse to set one that is not listed.
    """
    stored = {name: value for name, value in config.foreign.items() if name not in SETTINGS}
    values = {name: value_of(name, config, replication_factor) for name in SETTINGS} | DEFAULTS_WITHOUT_EFFECT | stored
    sources = dict.fromkeys(_set_names(config, replication_factor), OF_TOPIC)
    sources |= dict.fromkeys(_inherited_names(config, replication_factor, of_operator or TopicDefaults()), OF_NODE)
    return [
        ConfigEntry(
            name,
            value,
            sources.get(name, DEFAULT),
            RULES[name].kind if name in RULES else ConfigType.STRING,
        )
        for name, value in values.items()
    ]


def _set_names(config: TopicConfig, replication_factor: int) -> set[str]:
    """Return Kafka's names of the settings that somebody has set on the topic."""
    unset = defaults(replication_factor)
    if has_default_minimum(config):  # it may be the default for the number of replicas that the topic had before
        unset = replace(unset, min_insync_replicas=config.min_insync_replicas)
    return (config.foreign.keys() - SETTINGS.keys()) | {
        name
        for name, setting in SETTINGS.items()
        if setting.field in config.explicit
        or value_of(name, config, replication_factor) != value_of(name, unset, replication_factor)
    }


def _inherited_names(config: TopicConfig, replication_factor: int, of_operator: TopicDefaults) -> set[str]:
    """Return Kafka's names of the settings that have the operator's default, and that no Kafka client has set."""
    values = of_operator.settings(replication_factor)
    return {
        one.kafka_name
        for one in TOPIC_SETTINGS
        if one.name in config.default_retention.settings
        or (
            one.name in values
            and one.field not in config.explicit
            and getattr(config, one.attribute) == values[one.name]
        )
    }


def shown_of_node(config: NodeConfig, image: MetadataImage | None = None) -> list[ConfigEntry]:
    """Return Kafka's broker settings, where Penstock has a counterpart. `image` tells how many replicas topics get."""
    usual_factor = DEFAULT_REPLICATION_FACTOR if image is None else default_factor(image)
    factor = config.topic_defaults.replication_factor or usual_factor
    entries = [
        *_entries(_of_node(config, factor), OF_NODE),
        *_entries(_FIXED | _of_internal_topics(image or MetadataImage(), usual_factor), DEFAULT),
        *_defaults_of_topics(config.topic_defaults, factor),
    ]
    return sorted(entries)


def _entries(values: Mapping[str, bool | int | str], source: int) -> Iterator[ConfigEntry]:
    for name, value in values.items():
        kind = {bool: ConfigType.BOOLEAN, int: ConfigType.INT}.get(type(value), ConfigType.STRING)
        text = str(value).lower() if isinstance(value, bool) else str(value)
        yield ConfigEntry(name, text, source, _KINDS.get(name, kind))


def _of_node(config: NodeConfig, replication_factor: int) -> dict[str, bool | int | str]:
    limits = config.limits
    listen, protocol = config.kafka_listen, "PLAINTEXT" if config.tls is None else "SSL"
    listening = {protocol: listen} | config.named_addresses("kafka")
    advertised = {protocol: config.kafka_advertise or listen}
    advertised |= {name: one.advertise.get("kafka") for name, one in config.listeners.items()}
    return {
        "advertised.listeners": _listeners(advertised),
        "auto.create.topics.enable": config.kafka_auto_create_topics,
        "broker.id": config.node_id,
        "broker.rack": config.rack,
        "default.replication.factor": replication_factor,
        "delete.topic.enable": True,
        "group.max.session.timeout.ms": limits.group_session_timeout_max_ms,
        "group.min.session.timeout.ms": limits.group_session_timeout_min_ms,
        "listeners": _listeners(listening),
        "log.cleaner.backoff.ms": limits.compaction_interval_ms,
        "log.dirs": str(config.data_dir),
        "max.connections": limits.kafka_connections,
        "node.id": config.node_id,
        "num.partitions": config.topic_defaults.partitions or 1,
        "offsets.retention.minutes": limits.offsets_retention_ms // 60_000
        if limits.offsets_retention_ms
        else 2**31 - 1,
        "offsets.topic.num.partitions": limits.offsets_topic_partitions,
        "producer.id.expiration.ms": limits.producer_expiry_ms,
        "remote.log.storage.system.enable": bool(config.tier_location),
        "replica.lag.time.max.ms": limits.replica_lag_max_ms,
        "transaction.max.timeout.ms": limits.transaction_max_timeout_ms,
        "transaction.state.log.num.partitions": limits.transactions_topic_partitions,
        "transactional.id.expiration.ms": limits.transactional_id_expiry_ms,
    }


def _of_internal_topics(image: MetadataImage, usual_factor: int) -> dict[str, bool | int | str]:
    """Until an internal topic is created, the defaults of other topics stand for its settings."""
    offsets, transactions = (
        image.topics.get(image.topic_ids.get(name, b"")) for name in (OFFSETS_TOPIC, TRANSACTIONS_TOPIC)
    )
    of_transactions = defaults(usual_factor) if transactions is None else transactions.config
    return {
        "offsets.topic.replication.factor": usual_factor if offsets is None else factor_of(offsets),
        "transaction.state.log.min.isr": of_transactions.min_insync_replicas,
        "transaction.state.log.replication.factor": usual_factor if transactions is None else factor_of(transactions),
    }


def _defaults_of_topics(of_operator: TopicDefaults, replication_factor: int) -> Iterator[ConfigEntry]:
    """Yield what a new topic shows if its request sets nothing, under the names that brokers have for it."""
    given = of_operator.settings(replication_factor)
    values: dict[str, Any] = {one.attribute: given[one.name] for one in TOPIC_SETTINGS if one.name in given}
    config = replace(defaults(replication_factor), **values)
    for entry in shown(config, replication_factor, of_operator):
        if entry.name in BROKER_NAMES:
            yield entry._replace(name=BROKER_NAMES[entry.name])
    hours = math.ceil(of_operator.retention_ms / 3_600_000) or -1
    yield ConfigEntry("log.retention.hours", str(hours), DEFAULT, ConfigType.INT)


def _shown_of_group(values: dict[str, str]) -> list[ConfigEntry]:
    default_values, entries = share_settings.values_of(share_settings.SHARE_DEFAULTS), []
    for name, value in values.items():
        kind = ConfigType.INT if name in share_settings.NUMBERS else ConfigType.STRING
        entries.append(ConfigEntry(name, value, DEFAULT if default_values.get(name) == value else OF_GROUP, kind))
    return entries


def _listeners(addresses: Mapping[str, Endpoint | None]) -> str:
    return ",".join(f"{name.upper()}://{address}" for name, address in addresses.items() if address is not None)


# ---- description


async def describe_configs(request: DescribeConfigsRequest, context: RequestContext) -> DescribeConfigsResponse:
    """Return settings of topics, of share groups, or of this node."""
    results = []
    for resource in _resources_once(request.resources):
        try:
            entries = _settings_of(resource, context)
        except PenstockError as error:
            results.append(
                DescribeConfigsResult(code_of(error), error.message, resource.resource_type, resource.resource_name)
            )
            continue
        wanted = None if resource.configuration_keys is None else set(resource.configuration_keys)
        read_only = resource.resource_type == BROKER
        configs = [
            _described(setting, read_only=read_only, synonyms=request.include_synonyms)
            for setting in entries
            if not wanted or setting.name in wanted
        ]
        results.append(
            DescribeConfigsResult(ErrorCode.NONE, None, resource.resource_type, resource.resource_name, configs)
        )
    return DescribeConfigsResponse(0, results)


def _resources_once(resources: Iterable[DescribeConfigsResource]) -> list[DescribeConfigsResource]:
    """Merge the entries of each resource. One without keys asks for all settings."""
    keys: dict[tuple[int, str], list[Sequence[str]]] = {}
    for one in resources:
        keys.setdefault((one.resource_type, one.resource_name), []).append(one.configuration_keys or ())
    return [
        DescribeConfigsResource(kind, name, [key for named in key_lists for key in named] if all(key_lists) else None)
        for (kind, name), key_lists in keys.items()
    ]


def _settings_of(resource: DescribeConfigsResource, context: RequestContext) -> list[ConfigEntry]:
    services = context.services
    if resource.resource_type == TOPIC:
        topic = valid_topic_of(context, resource.resource_name)
        return shown(topic.config, factor_of(topic), services.config.topic_defaults)
    if resource.resource_type == GROUP:
        context.permissions.check(RESOURCE_GROUP, resource.resource_name)
        return _shown_of_group(settings_of_group(context, resource.resource_name))
    context.permissions.check_cluster()
    if resource.resource_type == BROKER and not resource.resource_name:
        return []  # the cluster-wide broker defaults: Penstock has no such settings
    if resource.resource_type == BROKER and resource.resource_name == str(services.config.node_id):
        return shown_of_node(services.config, services.image)
    text = f"no settings of {resource.resource_name!r} (type {resource.resource_type}) can be shown here"
    raise PenstockError(Reason.INVALID_ARGUMENT, text)


def _described(setting: ConfigEntry, *, read_only: bool, synonyms: bool) -> DescribeConfigsResourceResult:
    name, value, source, kind = setting
    synonym_list = [DescribeConfigsSynonym(name, value, source)] if synonyms else []
    return DescribeConfigsResourceResult(
        name, value, read_only, source, synonyms=synonym_list, config_type=kind, documentation=None
    )


# ---- changes


async def alter_configs(
    request: replacing.AlterConfigsRequest, context: RequestContext
) -> replacing.AlterConfigsResponse:
    """Replace all settings of topics or share groups. Those that were set and are not named get their defaults."""
    results = []
    for resource in request.resources:
        work = _replace(resource, context, validate_only=request.validate_only)
        code, text = await _outcome(work, resource, context, is_dry_run=request.validate_only)
        results.append(
            replacing.AlterConfigsResourceResponse(code, text, resource.resource_type, resource.resource_name)
        )
    return replacing.AlterConfigsResponse(0, results)


async def _replace(resource: replacing.AlterConfigsResource, context: RequestContext, *, validate_only: bool) -> None:
    if resource.resource_type == GROUP:
        _check_form([(name, SET, value) for name, value in resource.configs])
        steps = dict.fromkeys(settings_of_group(context, resource.resource_name)) | dict(resource.configs)
        await alter_share_group(context, resource.resource_name, list(steps.items()), validate_only=validate_only)
        return
    topic = _topic(resource.resource_type, resource.resource_name, context)
    _check_form([(name, SET, value) for name, value in resource.configs])
    # A tool that writes back what it saw as set must change nothing else.
    inherited = _inherited_names(topic.config, factor_of(topic), context.services.config.topic_defaults)
    present = _set_names(topic.config, factor_of(topic)) - inherited | topic.config.foreign.keys()
    wanted = dict.fromkeys(sorted(present)) | dict(resource.configs)
    await _alter(topic, _change_of(topic, wanted.items()), context, validate_only=validate_only)


async def alter_some(
    request: incremental.IncrementalAlterConfigsRequest, context: RequestContext
) -> incremental.IncrementalAlterConfigsResponse:
    """Change single settings of topics or share groups."""
    results = []
    for resource in request.resources:
        work = _change(resource, context, validate_only=request.validate_only)
        code, text = await _outcome(work, resource, context, is_dry_run=request.validate_only)
        results.append(
            incremental.AlterConfigsResourceResponse(code, text, resource.resource_type, resource.resource_name)
        )
    return incremental.IncrementalAlterConfigsResponse(0, results)


async def _change(resource: incremental.AlterConfigsResource, context: RequestContext, *, validate_only: bool) -> None:
    if resource.resource_type == BROKER and all(step.config_operation == DELETE for step in resource.configs):
        return  # a no-op: kafka-reassign-partitions.sh removes throttles that it may have set
    if resource.resource_type == GROUP:
        await alter_share_group(
            context, resource.resource_name, _group_steps(resource.configs), validate_only=validate_only
        )
        return
    topic = _topic(resource.resource_type, resource.resource_name, context)
    _check_form(resource.configs)
    await _alter(topic, _change_of(topic, _steps(topic, resource.configs)), context, validate_only=validate_only)


async def _outcome(
    work: Coroutine[None, None, None],
    resource: replacing.AlterConfigsResource | incremental.AlterConfigsResource,
    context: RequestContext,
    *,
    is_dry_run: bool,
) -> tuple[ErrorCode, str | None]:
    """Do the work if the client may change these settings. Return the error code and message."""
    kind = {TOPIC: RESOURCE_TOPIC, GROUP: RESOURCE_GROUP}.get(resource.resource_type)
    changed = (CLUSTER, CLUSTER_NAME) if kind is None else (kind, resource.resource_name)
    try:
        with contextlib.closing(work), context.permissions.changing(*changed, is_dry_run=is_dry_run):
            await work
    except PenstockError as error:
        return code_of(error), in_kafkas_words(error)
    return ErrorCode.NONE, None


def _topic(kind: int, name: str, context: RequestContext) -> TopicInfo:
    if kind != TOPIC:
        text = "only settings of topics and share groups can be changed; those of a node are in its configuration file"
        raise PenstockError(Reason.INVALID_ARGUMENT, f"{text}. `penstock cluster throttle` limits moves of partitions")
    return valid_topic_of(context, name)


def _check_form(steps: Sequence[tuple[str, int, str | None]]) -> None:
    named = set()
    for name, operation, value in steps:
        if name in named:
            raise PenstockError(Reason.INVALID_ARGUMENT, f"the request names {name[:100]!r} more than once")
        if value is None and operation != DELETE:
            raise PenstockError(Reason.INVALID_ARGUMENT, f"the request has no value for {name[:100]!r}")
        named.add(name)


def _steps(topic: TopicInfo, asked: Sequence[incremental.AlterableConfig]) -> Iterator[tuple[str, str | None]]:
    """Yield each setting with its new value."""
    for name, operation, value in asked:
        if operation in {SET, DELETE}:
            yield name, value if operation == SET else None
            continue
        if rule_of(name).kind is not ConfigType.LIST or operation not in {APPEND, SUBTRACT}:
            raise PenstockError(Reason.INVALID_CONFIG, f"{name} is not a list: nothing can be added or removed")
        step = with_item if operation == APPEND else without_item
        current_value = next((one.value for one in shown(topic.config, factor_of(topic)) if one.name == name), "")
        yield name, step(current_value, value or "")


def _group_steps(asked: Sequence[incremental.AlterableConfig]) -> list[tuple[str, str | None]]:
    _check_form(asked)
    for name, operation, _ in asked:
        if operation not in {SET, DELETE}:
            raise PenstockError(Reason.INVALID_CONFIG, f"{name[:100]} is not a list: nothing can be added or removed")
    return [(name, value if operation == SET else None) for name, operation, value in asked]


def _change_of(topic: TopicInfo, asked: Iterable[tuple[str, str | None]]) -> TopicConfigChange:
    """Return the change. A stored setting without effect may always be written back: old versions did not check it."""
    without_effect = {(name, value) for name, value in topic.config.foreign.items() if name not in SETTINGS}
    return change((one for one in asked if one not in without_effect), factor_of(topic), topic.config)


async def _alter(topic: TopicInfo, wanted: TopicConfigChange, context: RequestContext, *, validate_only: bool) -> None:
    request = pb.AlterTopicRequest(
        name=topic.name, config=wanted.config, reset=wanted.reset, validate_only=validate_only
    )
    response = await context.services.controller.alter_topic(request, MAX_CONTROLLER_S)
    await wait_for_metadata(context, response.metadata_version)


APIS = (
    KafkaApi(32, "DescribeConfigs", 1, 4, DESCRIBE_CONFIGS_REQUEST, DESCRIBE_CONFIGS_RESPONSE, describe_configs),
    KafkaApi(
        33, "AlterConfigs", 0, 2, replacing.ALTER_CONFIGS_REQUEST, replacing.ALTER_CONFIGS_RESPONSE, alter_configs
    ),
    KafkaApi(
        44,
        "IncrementalAlterConfigs",
        0,
        1,
        incremental.INCREMENTAL_ALTER_CONFIGS_REQUEST,
        incremental.INCREMENTAL_ALTER_CONFIGS_RESPONSE,
        alter_some,
    ),
)
