"""What a mirror would have read at a source."""

from penstock.internal.v1 import metadata_pb2 as metadata
from penstock.v1 import mirror_service_pb2 as mirror


def copy_of_user(name: str) -> mirror.CopyAccessRequest:
    """Return the request that copies the only user of a cluster, which has the user's name too."""
    content = metadata.SourceUsersContent(access={"users": [{"name": name}]}, is_complete=True)
    users = mirror.SourceUsers(origin=f"{name}/1", version=1, since_version=1, content=content.SerializeToString())
    return mirror.CopyAccessRequest(users=users)
