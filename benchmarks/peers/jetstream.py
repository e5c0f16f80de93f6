"""NATS JetStream as a peer: three servers in a cluster, and a client in Go.

Versions are in `jetstream_tools`. A stream is JetStream's unit of order, replication and leadership, so a topic with P
partitions is P streams with one subject each (`NAME.P`), stored in files, with 1 or 3 replicas. The cluster places the
leaders. All settings are NATS' defaults, except:

- `allow_batched` of the streams, which fast ingest needs,
- in `jetstream-synced`: `sync_interval: always` of the servers.

Acknowledgements. With three replicas, a message is acknowledged when a quorum has it in its Raft log. There is no other
choice, so the workloads' acks `leader` and `all` are the same here.

- `jetstream`: the log is written but not synced; that happens within `sync_interval`, two minutes. Acknowledged
  messages survive the end of processes, but are lost if a quorum loses power.
- `jetstream-synced`: each server of the quorum first syncs its log, so acknowledged messages are on at least two disks.
  NATS' documentation recommends this against power loss. (The stream's own file, behind the log, is synced when the log
  is truncated.) With one replica, the stream's file is synced.

The client is NATS' own for Go; the Python one is much slower. `throughput` uses fast ingest
(nats-server 2.14, orbit.go): for each stream a goroutine with one endless batch, cumulative acknowledgements, and flow
control by the server. `open_loop` and `tail` use PublishAsync, with an acknowledgement per message, and `series` uses
Publish. The client does not form batches: each record is a message, on the wire and in the log, so `batch_bytes` and
`linger_ms` have no effect. It chooses no streams either: with `keyless`, records go to them by turns, as without.
`consume` and `tail` use ordered consumers with prefetching. They deliver single messages, so the form `batches` is the
same as `records`. In `senders` (Publish) and `producers` (fast ingest), client i writes to stream i mod P.

`queue` uses one durable pull consumer with three replicas, explicit acknowledgements and no limit of pending messages.
The consumer has a Raft log of its own, which is synced like a stream's. A message is delivered, and an acknowledgement
confirmed, when a quorum has that in this log. Workers connect to the consumer's leader.
"""

from pathlib import Path
from typing import Literal

from benchmarks.go_programs import ClientError, load_of, run
from benchmarks.peers.jetstream_servers import Servers
from benchmarks.peers.jetstream_tools import CLIENT, prepare
from benchmarks.result import Load
from benchmarks.system import System, UnavailableError
from benchmarks.workloads import Workload

type Publish = Literal["fast", "async"]
"""How `throughput` publishes: see the client's throughput.go."""


def system(name: str) -> JetStream:
    """Return the servers of 'jetstream' or 'jetstream-synced', not started yet."""
    return JetStream(name)


def driver(name: str) -> JetStreamDriver:  # noqa: ARG001 - both are driven alike
    """Return the client."""
    return JetStreamDriver()


class JetStream(System):
    """A System of benchmarks/system.py."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.bootstrap = ""
        self._servers = Servers(sync_always=name == "jetstream-synced")
        self._created: Workload | None = None

    def prepare(self) -> None:
        """Build the server and the client. Raises UnavailableError."""
        prepare()

    def start(self, folder: Path) -> None:
        """Start three servers and wait until all have caught up with the cluster's leader."""
        self._servers.configure(folder)
        self.bootstrap = self._servers.bootstrap
        self._servers.start()

    def warm_up(self) -> None:
        """Do nothing: there is no JVM."""

    def create(self, workload: Workload) -> None:
        """Create the streams and wait until each has a leader. Raises UnavailableError if the servers refuse."""
        try:
            run(CLIENT, ["create", self.bootstrap], workload.to_json())
        except ClientError as error:
            raise UnavailableError(f"{workload.partitions} streams could not be created: {error}") from error
        self._created = workload

    def restart(self) -> None:
        """Restart the servers on their data and wait until all streams have leaders."""
        self._servers.stop()
        self._servers.start()
        if self._created is not None:
            self.create(self._created)

    def pids(self) -> dict[str, int]:
        """Process ids by the servers' names."""
        return self._servers.pids()

    def stop(self) -> None:
        """Stop the servers."""
        self._servers.stop()


class JetStreamDriver:
    """A Driver of benchmarks/system.py. It runs the Go program, which measures time and CPU itself."""

    def __init__(self, publish: Publish = "fast") -> None:
        self._publish = publish

    def drive(self, bootstrap: str, workload: Workload) -> Load:
        """Run the workload. Raises ClientError on any failure."""
        return load_of(run(CLIENT, ["drive", bootstrap], {**workload.to_json(), "publish": self._publish}))

    def fill(self, bootstrap: str, workload: Workload) -> None:
        """Write `records` records to the streams."""
        run(CLIENT, ["fill", bootstrap], workload.to_json())
