"""The calls of the public API that a node makes to other nodes on behalf of its subscribers.

The consumer that a node runs for a Subscribe stream makes these calls. They go to the peer (node-to-node) listener,
which checks no ACLs: the node that the client called has checked the client's permissions.
"""

from collections.abc import Sequence

import grpc

from penstock.node.services.admin.cluster_service import ClusterService
from penstock.node.services.rpc.interceptors import RpcHandlerCallDetails
from penstock.v1 import cluster_service_pb2 as pb

SERVICE = "penstock.internal.v1.SubscriptionService"
RELAYED = (
    "/penstock.v1.ClusterService/GetMetadata",
    "/penstock.v1.ClusterService/WatchMetadata",
    "/penstock.v1.ConsumerService/Consume",
    "/penstock.v1.ConsumerService/ListOffsets",
    "/penstock.v1.ConsumerService/Acknowledge",
    "/penstock.v1.GroupService/Join",
    "/penstock.v1.GroupService/FindCoordinator",
    "/penstock.v1.GroupService/CommitOffsets",
    "/penstock.v1.GroupService/FetchOffsets",
)


def path_at_peers(method: str) -> str:
    """Return the path under which the peer listener serves the public method "/package.Service/Method"."""
    return f"/{SERVICE}/{method.rpartition('.')[2].replace('/', '')}"


def reading_of_metadata(service: ClusterService) -> grpc.GenericRpcHandler:
    """Return a handler for the two methods of ClusterService that are relayed: GetMetadata and WatchMetadata."""
    return grpc.method_handlers_generic_handler(
        "penstock.v1.ClusterService",
        {
            "GetMetadata": grpc.unary_unary_rpc_method_handler(
                service.GetMetadata, pb.GetMetadataRequest.FromString, pb.GetMetadataResponse.SerializeToString
            ),
            "WatchMetadata": grpc.unary_stream_rpc_method_handler(
                service.WatchMetadata, pb.WatchMetadataRequest.FromString, pb.WatchMetadataResponse.SerializeToString
            ),
        },
    )


def relayed(handlers: Sequence[grpc.GenericRpcHandler]) -> grpc.GenericRpcHandler:
    """Return the peer listener's handler for the RELAYED methods, taken from the public services' `handlers`."""
    handlers_by_name = {}
    for method in RELAYED:
        details: grpc.HandlerCallDetails = RpcHandlerCallDetails(method)  # type: ignore[assignment]  # gRPC reads only fields
        served = [rpc for handler in handlers if (rpc := handler.service(details)) is not None]
        handlers_by_name[path_at_peers(method).rpartition("/")[2]] = served[0]
    return grpc.method_handlers_generic_handler(SERVICE, handlers_by_name)
