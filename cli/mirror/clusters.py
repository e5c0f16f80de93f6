"""Connects the `penstock mirror` commands to their two clusters, and ends a command on SIGINT or SIGTERM.

The source is the Kafka or Penstock cluster that is copied from. The target is the Penstock cluster that is copied to.
"""

import asyncio
import contextlib
import re
import signal
from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any, cast

from penstock.cli.common.hangup import survive_hangups
from penstock.cli.common.output import EXIT_INTERRUPTED, say
from penstock.cli.mirror.source_options import PREFIX, SourceOptions
from penstock.cli.settings import Settings, address_mapping
from penstock.client.errors import RequestTimeoutError, TlsError
from penstock.client.network.connection import parse_bootstrap
from penstock.client.network.dependencies import ClientDependencies
from penstock.mirror.admin import MirrorAdmin
from penstock.mirror.errors import MirrorError
from penstock.mirror.kafka import open_kafka_source
from penstock.mirror.kafka.properties_file import PropertiesFile
from penstock.mirror.penstock_source import PenstockSource
from penstock.mirror.port_probe import speaks_only_kafka
from penstock.mirror.schemas import PenstockSchemaCopier, RegistrySchemaCopier, RegistrySettings
from penstock.mirror.source import MirrorSource
from penstock.mirror.target import MirrorTarget
from penstock.protocol.address import without_protocol
from penstock.protocol.errors import PenstockError

PROBE_AFTER_S = 0.5
"""If the source has not answered after this time, a probe checks whether it is Kafka."""


def with_target(
    settings: Settings,
    work: Callable[[MirrorTarget], Awaitable[int]],
    *,
    code_at_signal: int = EXIT_INTERRUPTED,
    is_service: bool = False,
) -> int:
    """Run a command's work, which SIGINT and SIGTERM cancel. Return its exit code. A service only logs SIGHUP."""

    async def run() -> int:
        if is_service:
            survive_hangups()
        task = cast("asyncio.Task[Any]", asyncio.current_task())
        for number in (signal.SIGINT, signal.SIGTERM):
            with contextlib.suppress(NotImplementedError, RuntimeError):  # on Windows, and in other threads
                asyncio.get_running_loop().add_signal_handler(number, task.cancel)
        async with settings.admin(MirrorTarget) as target:
            await settings.check_identity(target)
            return await work(target)

    try:
        return asyncio.run(run())
    except asyncio.CancelledError, KeyboardInterrupt:
        if code_at_signal:
            say("penstock: interrupted; run the same command again to go on")
        return code_at_signal


class SourceAdmin(MirrorAdmin):
    """A client of the source. It does not read the process's environment, which has the target's credentials."""

    def __init__(self, options: SourceOptions, timeout_ms: int | None) -> None:
        super().__init__(options.from_, timeout_ms=timeout_ms, address_map=address_mapping(options.from_address_map))
        self._dependencies = ClientDependencies(environment=options.credentials)


@dataclass(frozen=True, slots=True)
class OpenSource:
    """An open connection to the source, for its records and its schemas."""

    records: MirrorSource
    schemas: PenstockSchemaCopier | RegistrySchemaCopier | None
    """None if schemas are not copied."""
    is_target: bool
    """Both sides are the same cluster."""


@contextlib.asynccontextmanager
async def open_source(
    settings: Settings, options: SourceOptions, target: MirrorTarget, *, with_schemas: bool = False
) -> AsyncIterator[OpenSource]:
    """Connect to the source. Raises MirrorError."""
    file = PropertiesFile.read(Path(options.command_config)) if options.command_config else None
    registry = _registry_of(options, file) if with_schemas else None
    async with contextlib.AsyncExitStack() as stack:
        source: MirrorSource
        schemas: PenstockSchemaCopier | RegistrySchemaCopier | None = None
        if options.is_kafka:
            source = await open_kafka_source(options.from_kafka, file, unverified=options.unverified)
            # If Kafka's leader epochs suggest a diverged log, the judge compares its records with the target's.
            source.judge.target = target
            stack.push_async_callback(source.close)
            is_target = await _shares_topics(source, target)
        else:
            admin = await _open_penstock(settings, options, stack)
            source = PenstockSource(admin)
            stack.push_async_callback(source.close)
            is_target = await _is_same(source, target)
            schemas = PenstockSchemaCopier(admin, target, tell=say) if with_schemas else None
        if registry is not None:
            schemas = RegistrySchemaCopier(registry, target, tell=say)
            stack.push_async_callback(schemas.close)
        if schemas is not None:
            schemas.writer.are_topics_own = lambda: _are_topics_from(source, target)
        yield OpenSource(source, None if is_target else schemas, is_target)


def _registry_of(options: SourceOptions, file: PropertiesFile | None) -> RegistrySettings | None:
    """Return the settings of the source's schema registry, from the options or from Kafka's properties file."""
    return RegistrySettings.from_properties(file.values if file else {}, options.schema_registry or None)


async def _open_penstock(settings: Settings, options: SourceOptions, stack: contextlib.AsyncExitStack) -> MirrorAdmin:
    timeout_ms = None if settings.timeout is None else int(settings.timeout * 1000)
    try:
        admin = await stack.enter_async_context(SourceAdmin(options, timeout_ms))
        await _first_contact(admin, options.from_)
    except PenstockError as error:
        may_be_kafka = isinstance(error, TlsError | RequestTimeoutError)  # behind TLS, the probe cannot tell
        advice = ". If it is a Kafka cluster, use --from-kafka" if may_be_kafka else ""
        raise MirrorError(f"the source: {in_words_of_source(error.message)}{advice}") from error
    return admin


async def _first_contact(admin: MirrorAdmin, servers: str) -> None:
    """Make the first call, and probe for Kafka, which closes gRPC connections silently: the client would time out."""
    contact = asyncio.ensure_future(admin.cluster_id())
    try:
        await asyncio.wait([contact], timeout=PROBE_AFTER_S)
        if not contact.done() or contact.exception() is not None:
            addresses = [without_protocol(one) for one in parse_bootstrap(servers)]
            answers = await asyncio.gather(*map(speaks_only_kafka, addresses))
            for address in (one for one, is_kafka in zip(addresses, answers, strict=True) if is_kafka):
                raise MirrorError(f"{address} is a Kafka broker: name it with --from-kafka, not with --from")
        await contact
    finally:
        contact.cancel()


def in_words_of_source(message: str) -> str:
    """Reword the advice in a client's error so that it names the source's options and variables."""
    message = re.sub(r",? or credentials=tls\([^)]*\)|address_map=\{[^}]*\}, or ", "", message)
    message = re.sub(r"(?<![\w-])--(tls-|token-|address-map)", r"--from-\1", message)
    return re.sub(r"\bPENSTOCK_(TLS_|TOKEN)", rf"{PREFIX}FROM_\1", message)


async def _is_same(source: MirrorSource, target: MirrorTarget) -> bool:
    """Return whether both are one Penstock cluster. The predicate of `describe` selects topics, here none."""
    target_cluster = await target.describe_cluster()
    return (
        await source.describe(lambda _: False)
    ).cluster_id == f"{target_cluster.cluster_id}/{target_cluster.cluster_uuid}"


async def _are_topics_from(source: MirrorSource, target: MirrorTarget) -> list[bool]:
    """Return, for each mirrored topic of the target, whether it is copied from this source."""
    cluster_id = (await source.describe(lambda _: False)).cluster_id
    return [one.setting.origin.cluster_id == cluster_id for one in (await target.topics()).values() if one.mirror]


async def _shares_topics(source: MirrorSource, target: MirrorTarget) -> bool:
    """Return whether the clusters share a topic id. Cluster ids can be equal, but a copied topic gets a new id."""
    target_topics = await target.topics()
    if not target_topics or (await source.describe(lambda _: False)).cluster_id != await target.cluster_id():
        return False
    source_topics = (await source.describe(target_topics.__contains__)).topics
    return any(topic.topic_id == target_topics[name].topic_id for name, topic in source_topics.items())
