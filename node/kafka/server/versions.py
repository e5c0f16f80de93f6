"""The table of the Kafka APIs that this node serves, with their versions and handlers, and ApiVersions itself.

To serve another API: write its handler in a module with a tuple `APIS` (see api.py), and add the module to `_MODULES`.
Clients are offered what is in this table, and nothing else.
"""

import functools

from penstock.node.kafka import stuck_producers, transactions
from penstock.node.kafka.admin import client_quotas, cluster, configs, security, topics
from penstock.node.kafka.admin import transactions as transaction_admin
from penstock.node.kafka.api import EncodedResponse, KafkaApi, RequestContext
from penstock.node.kafka.errors import ErrorCode
from penstock.node.kafka.groups import admin_apis, classic_apis, consumer_apis, offset_apis
from penstock.node.kafka.messages.api_versions import (
    API_VERSIONS_REQUEST,
    API_VERSIONS_RESPONSE,
    ApiVersion,
    ApiVersionsRequest,
    ApiVersionsResponse,
    FinalizedFeatureKey,
    SupportedFeatureKey,
)
from penstock.node.kafka.records import fetch, offsets, produce
from penstock.node.kafka.server import authentication
from penstock.node.kafka.shares import admin_apis as share_admin_apis
from penstock.node.kafka.shares import fetch_apis, heartbeat
from penstock.node.kafka.wire import WriteBuffer
from penstock.protocol.limits import MAX_MEMBER_ID

API_VERSIONS = 18
PRODUCE = 0


async def api_versions(request: ApiVersionsRequest | None, context: RequestContext) -> EncodedResponse:
    """Answer what this node serves. `request` is None if its version is unknown: then the client tries a lower one."""
    if request is not None:
        context.connection.software = request.client_software_name[:MAX_MEMBER_ID]
    return _offer(context.version, ErrorCode.NONE if request is not None else ErrorCode.UNSUPPORTED_VERSION)


_SUPPORTED = (SupportedFeatureKey("transaction.version", 1, 2),)  # older Java clients fail at a range from 0 on
_FINALIZED = (FinalizedFeatureKey("transaction.version", 2, 2),)
"""Tells clients that a producer gets a new epoch for each transaction (KIP-890)."""


@functools.cache
def _offer(version: int, error: ErrorCode) -> EncodedResponse:
    # Older versions of librdkafka compress nothing unless Produce is offered from 0 on. They do not use 0 to 2.
    ranges = [ApiVersion(api.key, 0 if api.key == PRODUCE else api.first, api.last) for api in APIS.values()]
    out = WriteBuffer()
    API_VERSIONS_RESPONSE.writers[version](out, ApiVersionsResponse(error, ranges, 0, _SUPPORTED, 0, _FINALIZED))
    return EncodedResponse(out)


_OWN = (KafkaApi(API_VERSIONS, "ApiVersions", 0, 4, API_VERSIONS_REQUEST, API_VERSIONS_RESPONSE, api_versions),)
_MODULES: tuple[tuple[KafkaApi, ...], ...] = (
    _OWN,
    topics.APIS,
    produce.APIS,
    fetch.APIS,
    offsets.APIS,
    transactions.APIS,
    transaction_admin.APIS,
    configs.APIS,
    client_quotas.APIS,
    cluster.APIS,
    stuck_producers.APIS,  # FindCoordinator
    classic_apis.APIS,
    consumer_apis.APIS,
    offset_apis.APIS,
    admin_apis.APIS,
    heartbeat.APIS,
    fetch_apis.APIS,
    share_admin_apis.APIS,
    authentication.APIS,
    security.APIS,
)
APIS: dict[int, KafkaApi] = dict(sorted((api.key, api) for module in _MODULES for api in module))
"""All APIs that are served, by API key."""
