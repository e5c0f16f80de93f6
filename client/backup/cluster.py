"""The cluster that is backed up or restored: what `Admin` does not offer to applications."""

from collections.abc import Iterable, Mapping, Sequence
from typing import Literal

from penstock.client.admin import Admin
from penstock.client.backup.errors import BackupError
from penstock.client.backup.log_reader import LogReader
from penstock.client.backup.log_writer import LogWriter
from penstock.client.network.list_offsets import list_offsets
from penstock.client.records import Isolation, TopicPartition
from penstock.protocol.printable import command_line
from penstock.v1 import access_service_pb2
from penstock.v1 import backup_service_pb2 as pb
from penstock.v1 import backup_service_pb2_grpc as services

ENTRIES = 200
"""Of metadata in one request."""
ENTRIES_BYTES = 4 * 1024 * 1024


class Cluster(Admin):
    """See the module. Raises the errors of `Admin`."""

    async def check_administrator(self) -> None:
        """Raise BackupError unless the user may see everything. A backup of a part would look like a whole one."""
        request = access_service_pb2.GetIdentityRequest()
        identity = await self._read(lambda c: c.access.GetIdentity, request, access_service_pb2.GetIdentityResponse)
        if identity.access_control and not identity.administrator:
            text = f"user {identity.user!r} is no administrator, and might not see everything"
            command = command_line("penstock user alter", identity.user, options="--administrator")
            raise BackupError(f"{text}: an administrator can run `{command}`")

    def now_ms(self) -> int:
        """Return the time, in ms since the Unix epoch."""
        return self._open_session().clock.wall_ms()

    async def read_metadata(self) -> Sequence[bytes]:
        """Return users, ACLs, limits and schemas as entries for `restore_metadata`."""
        answer = await self._read(
            lambda c: services.BackupServiceStub(c.channel).ReadMetadata,
            pb.ReadMetadataRequest(min_metadata_version=self._version),
            pb.ReadMetadataResponse,
        )
        return answer.entries

    async def restore_metadata(self, entries: Iterable[bytes], *, validate_only: bool) -> list[str]:
        """Add what the cluster does not have. Return what it has, and otherwise."""
        kept: list[str] = []
        for portion in _portions(entries):
            answer = await self._change(
                lambda c: services.BackupServiceStub(c.channel).RestoreMetadata,
                pb.RestoreMetadataRequest(entries=portion, validate_only=validate_only),
                pb.RestoreMetadataResponse,
                repeatable=True,
            )
            kept += answer.kept
        return kept

    async def offsets(
        self, partitions: Mapping[str, int], position: Literal["earliest", "latest"], isolation: Isolation
    ) -> dict[TopicPartition, int]:
        """Return offsets of all partitions at about the same time. `partitions`: how many each topic has."""
        session = self._open_session()
        session.metadata.want(partitions)
        wanted = {
            TopicPartition(topic, index): position for topic, count in partitions.items() for index in range(count)
        }
        found = await list_offsets(session, wanted, isolation, self._timeout_ms)
        return {partition: one.offset for partition, one in found.items()}

    def reader(self, partition: TopicPartition, topic_id: bytes) -> LogReader:
        """Return a reader of a partition's log."""
        return LogReader(self._open_session(), partition, topic_id, self._timeout_ms)

    def writer(self, partition: TopicPartition, topic_id: bytes, backup: str) -> LogWriter:
        """Return a writer for the log of a partition that is being restored."""
        return LogWriter(self._open_session(), partition, (topic_id, backup), self._timeout_ms)


def _portions(entries: Iterable[bytes]) -> Iterable[list[bytes]]:
    portion: list[bytes] = []
    for entry in entries:
        if len(portion) >= ENTRIES or sum(map(len, portion)) + len(entry) > ENTRIES_BYTES:
            yield portion
            portion = []
        portion.append(entry)
    if portion:
        yield portion
