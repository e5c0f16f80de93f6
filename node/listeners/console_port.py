"""Connects the web console with the services of its node. Contains no other logic."""

from collections.abc import Mapping
from contextlib import AsyncExitStack
from typing import Any

from google.protobuf.descriptor_pool import Default
from google.protobuf.message_factory import GetMessageClass

from penstock.node.console.authentication import ConsoleAuthenticator
from penstock.node.console.gateway import GatewayMethod, JsonGrpcGateway
from penstock.node.console.groups import ConsoleGroupsService
from penstock.node.console.listener import ConsoleListener, ConsoleListenerState, static_files
from penstock.node.console.nodes import ConsoleNodesService
from penstock.node.console.records.process import RecordProcess
from penstock.node.console.records.publishing import ConsolePublishingService
from penstock.node.console.records.search import RecordSources
from penstock.node.console.records.service import ConsoleRecordsService
from penstock.node.console.rules import PUBLIC, RULES
from penstock.node.console.service import ConsoleDependencies, ConsoleService
from penstock.node.console.sessions import LoginSessions
from penstock.node.console.settings import ConsoleSettingsService
from penstock.node.listeners.grpc_servers import GrpcServers
from penstock.node.network.http_origins import OriginPolicy
from penstock.node.parts.context import NodeContext
from penstock.node.parts.subsystems import Subsystems
from penstock.node.process.clock import agreed_ms
from penstock.node.services.admin.quota_service import QuotaService
from penstock.node.services.admin.schema_service import SchemaService
from penstock.node.services.admin.topic_service import TopicService
from penstock.node.services.rpc.metadata_reader import MetadataReader
from penstock.node.settings.config import Endpoint

OWN = "penstock.internal.v1.ConsoleService"


def console_listener(
    node: NodeContext, parts: Subsystems, servers: GrpcServers, address: Endpoint, stack: AsyncExitStack
) -> ConsoleListener:
    """Return the console's port, which is not open yet. The stack ends its process."""
    process = RecordProcess(servers.schemas)
    stack.push_async_callback(process.close)
    config, guard = node.config, parts.access.guard
    sessions = LoginSessions(parts.access.authorizer.is_revoked)
    authenticator = ConsoleAuthenticator(guard, sessions, f"penstock-{config.node_id}-{address.port}", agreed_ms)
    gateway = JsonGrpcGateway(
        _methods(node, parts, servers, process), guard, lambda: parts.cluster.view.image, parts.records.quotas
    )
    shared = ConsoleListenerState(static_files(), authenticator, gateway, OriginPolicy.of(config, address))
    return ConsoleListener(shared, address, node.tls, node.budget)


def _methods(
    node: NodeContext, parts: Subsystems, servers: GrpcServers, process: RecordProcess
) -> Mapping[str, GatewayMethod]:
    """Return the console's calls that gRPC handlers serve."""
    reader = MetadataReader(parts.cluster.view, node.has_served, check_serving=parts.records.locator.check_serving)
    locator, leaders = parts.records.locator, parts.groups.leaders
    services: dict[str, Any] = {
        "AccessService": parts.access.service(reader),
        "ClusterService": servers.cluster_service,
        "TopicService": TopicService(
            parts.records.locator,
            reader,
            parts.membership.client,
            parts.queues.priority_topics,
            parts.queues.needed_letters,
        ),
        "GroupService": parts.groups.service(reader),
        "QueueService": parts.queues.service(reader),
        "QuotaService": QuotaService(reader, parts.access.changes),
        "SchemaService": SchemaService(servers.schemas),
    }
    handlers = {
        "Publish": parts.records.producer_service().publish,
        "ListMirrors": parts.groups.mirror_service(reader).list_mirrors,
    }
    owners = (
        ConsoleService(ConsoleDependencies(node.config.node_id, locator, leaders)),
        ConsoleGroupsService(parts, services["GroupService"], servers.stats),
        ConsoleSettingsService(locator, reader, services["TopicService"]),
        ConsoleNodesService(node.config, parts, servers.stats),
        ConsoleRecordsService(
            RecordSources(locator, leaders, parts.records.reads, process, parts.keys.reader), parts.records.quotas
        ),
        ConsolePublishingService(locator, servers.schemas, process),
    )
    methods = {name: _method(OWN, name, getattr(one, name)) for one in owners for name in RULES if hasattr(one, name)}
    for full_name in PUBLIC:
        service, _, name = full_name.partition("/")
        handler = handlers.get(name) or getattr(services[service], name)
        methods[name] = _method(f"penstock.v1.{service}", name, handler)
    return methods


def _method(service: str, name: str, handler: Any) -> GatewayMethod:
    described = Default().FindServiceByName(service).methods_by_name[name]
    return GatewayMethod(GetMessageClass(described.input_type), handler, RULES[name])
