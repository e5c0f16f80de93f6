"""What a problem of a cluster's health means for clients, and which command mends it. Pure."""

import re
from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple, Protocol

from penstock.protocol.printable import command_line, shell_word

ATTACHING, SKIPPING = " --attach", " --skip-damaged"
"""These suffixes follow the backup's name in a topic's setting `restoring`, if the restore began with these options."""
_PLACEHOLDERS = re.compile(
    r"(?P<command>penstock \w+ [\w-]+) \{(?P<argument>\w+)\} ?(?P<options>[^`{]*)|\{(?P<word>\w+)\}"
)
"""Matches a placeholder for a name in a remedy, as the argument of a command or elsewhere."""


class Problem(Protocol):
    """A problem of a cluster's health, as a message or as the Python client has it."""

    @property
    def reason(self) -> str:
        """The problem's name."""

    @property
    def message(self) -> str:
        """What is wrong."""

    @property
    def metadata(self) -> Mapping[str, str]:
        """The topics, nodes and other things that the problem concerns."""


class Advice(NamedTuple):
    """The advice for one reason of a health problem. Names in braces are from the problem's metadata."""

    effect: str
    remedy: str


_RENEW = (
    "replace {file} on node {node_id}; no restart is needed. If `penstock certificates create DIR` made it, the "
    "same command renews it"
)
_ROOM = (
    "add disk space, or raise store_bytes or store_map_bytes if one is set. Or delete records: "
    "`penstock broker logs {node_id}` shows the sizes"
)
_LIMIT = "do what the message says. docs/operations/limits.md explains each limit"
_MISSING = "first mend the problems of nodes and links that health also lists"
_RESTART = "restart node {node_id} when `penstock cluster restart-check {node_id}` allows it"
_NETWORK = "the firewall, the routes, advertise.peer and the certificates"
ADVICE: Mapping[str, Advice] = {
    "NO_CONTROLLER": Advice(
        "nothing can be changed, and nodes soon refuse to publish and consume",
        f"start the voters that do not run. If most run, check {_NETWORK} between them",
    ),
    "BROKER_FENCED": Advice(
        "no effect, as long as other nodes have its partitions; one more failure may stop writes",
        "if it does not run, `penstockd start --config FILE` on its machine, with the data directory as it is. If it "
        "ends again, its log says why. If it runs, it is frozen or cut off: check its network and its peer "
        "certificate. If the machine is gone for good: `penstock broker decommission {node_id}`, or for a voter a new "
        "machine with the same node id (docs/operations/disasters.md)",
    ),
    "BROKER_CUT_OFF": Advice(
        "no effect, as long as other nodes have its partitions; one more failure may stop writes",
        "do not start node {node_id}: it is running. It joins again when its other listed problems are mended",
    ),
    "LINK_BROKEN": Advice(
        "leaderships move to nodes that reach each other; one more failure may stop writes",
        f"check {_NETWORK} between node {{node_id}} and the others that are named. Until that is mended, it may be "
        "stopped if `penstock cluster restart-check {node_id}` allows it",
    ),
    "BROKER_UNFIT": Advice(
        "its leaderships move to other nodes; one more failure may stop writes",
        "mend its broken links first, if any. If records take long, look for lost packets between the nodes that are "
        f"named. Else see its log and that of its machine; if it stays so, {_RESTART}",
    ),
    "BROKER_NOT_SERVING": Advice(
        "this node refuses their calls, so they use other nodes",
        f"the log of node {{node_id}} says why. Most voters must run and reach it: check {_NETWORK}",
    ),
    "BROKER_UNREACHABLE": Advice(
        "clients on this machine cannot use the partitions and groups of that node",
        "open the port in the firewall, or set advertise.client (or .kafka) of node {node_id} to an address of its "
        "own that clients reach, and restart it. Behind a tunnel or NAT, give clients --address-map. If they need only "
        "a proxy's address, pass --behind-proxy to this command",
    ),
    "PARTITION_STALLED": Advice(
        "nothing that is published to these partitions is acknowledged", f"{_MISSING}. If there are none, {_RESTART}"
    ),
    "PARTITION_FLAPPING": Advice(
        "writes to these partitions wait or fail again and again",
        f"{_MISSING}. If there are none, look at the load, the disk and the network of node {{node_id}}, or stop it "
        "when `penstock cluster restart-check {node_id}` allows it",
    ),
    "COORDINATOR_STALLED": Advice(
        "its consumer groups, queues or transactions wait", f"{_MISSING}. If there are none, {_RESTART}"
    ),
    "GROUP_STALLED": Advice(
        "the group gets further behind",
        "mend or restart the member that hangs: `penstock group describe {group}` shows who has the partition",
    ),
    "REBALANCE_WAITS": Advice(
        "nobody reads the partitions that change their owner, at most until the rebalance timeout ends",
        "mend or stop the member that is waited for: `penstock group describe {group}` shows the members",
    ),
    "SUBSCRIBER_STALLED": Advice(
        "the group commits nothing beyond these records, until the stream's acknowledge_timeout ends",
        "let the subscriber acknowledge each response: `penstock group describe {group}` shows the members",
    ),
    "TRANSACTION_OPEN": Advice(
        "readers of committed records get nothing that was written after it began",
        "let the program end its transactions sooner. If it hangs: `penstock transaction abort {transactional_id}`",
    ),
    "BROKER_DRAINING": Advice(
        "no effect; the node gives its leaderships away and gets no new partitions",
        "nothing, if it is stopping or is to be removed. If it is to stay: `penstock broker undrain {node_id}`",
    ),
    "VOTER_NOT_ADMITTED": Advice(
        "no effect; records may be lost if another disk is lost", "nothing: wait until all other voters run"
    ),
    "VOTER_OUTDATED": Advice(
        "no effect, as long as other nodes have its partitions; one more failure may stop writes",
        "move the data directory DIR of node {node_id} away, run `penstockd format --join --data-dir DIR --node-id "
        "{node_id} --cluster-id {cluster_id}`, and start the node",
    ),
    "NODE_ID_REUSED": Advice(
        "no effect yet, but the second process takes the place of the first whenever that one is down",
        "do not start the second process again as it is. Give it its own node_id and an empty data directory: "
        "`penstockd format --join --data-dir DIR --node-id ID --cluster-id {cluster_id}`",
    ),
    "STORE_FULL": Advice(
        "writes go on while other nodes have space, and fail once none has",
        f"{_ROOM}, and `penstock topic trim TOPIC --before TIME` or `penstock topic delete TOPIC` frees them. "
        "finished_retention_ms deletes nothing while queues cannot write, but with it `penstock topic describe TOPIC` "
        "names the offset for a trim that spares their jobs",
    ),
    "STORE_NEARLY_FULL": Advice(
        "no effect yet",
        f"{_ROOM}, and `penstock topic alter TOPIC --config retention_ms=MS` limits how long they are kept",
    ),
    "NO_KAFKA_LISTENER": Advice(
        "Kafka's clients cannot use the partitions that these nodes lead",
        "set listen.kafka in their configuration and start them again",
    ),
    "OFFLINE_PARTITION": Advice(
        "nobody can publish to the partition or consume from it",
        "bring one of the named nodes back. Only if all of them are lost for good, with the loss of records: "
        "`penstock topic alter {topic} --config unclean_leader_election=true`",
    ),
    "UNDER_MIN_ISR": Advice(
        "nobody can publish to the partition; consumers get what was acknowledged",
        _MISSING,
    ),
    "UNDER_REPLICATED": Advice(
        "no effect; one more failure may stop writes",
        f"{_MISSING}. A replica then catches up by itself: see `penstock topic describe {{topic}} --offsets`",
    ),
    "REPLICAS_SHARE_MACHINE": Advice(
        "no effect yet; the loss of that one machine may stop writes, or lose acknowledged records",
        "`penstock cluster rebalance`. With fewer machines than replicas, add a machine first, or "
        "`penstock topic alter TOPIC --replication-factor N`",
    ),
    "NO_SPARE_REPLICA": Advice(
        "no effect yet; these topics refuse writes while one of their nodes is down, so `restart-check` says no",
        "`penstock topic alter {first_topic} --reset min_insync_replicas`, or more replicas. To restart nevertheless, "
        "`penstock cluster restart-check NODE --allow-under-min-isr`",
    ),
    "REPLICAS_SHARE_RACK": Advice(
        "no effect; the loss of a rack takes more replicas than it has to", "`penstock cluster rebalance`"
    ),
    "VOTERS_SHARE_MACHINE": Advice(
        "no effect yet; the loss of that one machine may stop the whole cluster",
        "`penstock cluster add-voter NODE` on a machine without a voter, and `penstock cluster remove-voter NODE` for "
        "one of those named. With fewer than three machines, keep one voter",
    ),
    "MACHINE_NOT_NAMED": Advice(
        "no effect yet, but if such a node shares its machine, two replicas may be on it unnoticed",
        "set machine in their configuration and start them again",
    ),
    "TWO_VOTERS": Advice(
        "no effect yet; nobody can publish or consume once one of the two is down",
        "`penstock cluster add-voter NODE`; or, with two nodes in all, `penstock cluster remove-voter NODE`",
    ),
    "LISTENER_MISSING": Advice(
        "clients that connect to this listener cannot reach the partitions and groups of these nodes",
        "give all nodes the table [listeners.{listener}], or none, and restart them in turn",
    ),
    "EVEN_VOTERS": Advice(
        "no effect, but four voters survive only one failure, as three do",
        "`penstock cluster add-voter NODE` or `penstock cluster remove-voter NODE`",
    ),
    "TOO_FEW_REPLICAS": Advice(
        "no effect yet; groups, queues and transactions survive fewer lost nodes than the voters do",
        "`penstock topic alter {internal_topic} --replication-factor {replication_factor} --wait`",
    ),
    "RESTORE_UNFINISHED": Advice(
        "nobody can publish to the topic, and consumers get only what was restored so far",
        "nothing, while `penstock backup restore` runs. If it was interrupted, this goes on where it was, with "
        "the other options as before: `penstock backup restore PLACE --backup {backup}`",
    ),
    "MIRROR_NOT_RUNNING": Advice(
        "consumers get nothing new of these topics, and what the source deletes meanwhile is never copied",
        "start `penstock mirror run` as before: it goes on where it was. If it runs, its log says what it waits for. "
        "If the source is lost for good: `penstock mirror promote` with --force",
    ),
    "MIRROR_INCOMPLETE": Advice(
        "if the source were lost now, more than its last seconds would be missing here",
        "`penstock mirror status` shows what is missing, and the next step",
    ),
    "MIRROR_STOPPED": Advice(
        "consumers get nothing new of these partitions; the others go on",
        "`penstock mirror status` shows the cause and the next step for each",
    ),
    "PROMOTION_UNFINISHED": Advice(
        "nobody can publish to these topics yet, and `penstock mirror run` does not copy them",
        "nothing, while `penstock mirror promote` runs. If it was interrupted, run it again",
    ),
    "TIER_NOT_SAVED": Advice(
        "no record is lost, but no complete backup has the new ones, and they may fill the disks",
        "start the service that runs `penstock backup create LOCATION --every 5m`, or read its log. If it runs, let it "
        "run more often, or mend what the message says. `penstock transaction list` shows an open transaction",
    ),
    "TIER_BEHIND": Advice(
        "no effect yet, but if backups do not keep up, the disk fills, or damage in the location is found late",
        "let `penstock backup create` run more often or without `--rate`, or lower the local retention of topics",
    ),
    "TIER_UNREADABLE": Advice(
        "readers of these old records wait; new records are written and read as usual",
        "check the location and the node's credentials. `penstock backup create LOCATION` names the objects that are "
        "missing, and `penstock backup verify LOCATION` those that are damaged. Put them back, for example from the "
        "bucket's versions",
    ),
    "TIER_NOT_PRUNED": Advice(
        "no record is lost, but the location grows, and deleted records stay in it",
        "mend what the message says, or read the log of the service that runs `penstock backup create LOCATION`. It "
        "needs `--keep`, and credentials that may delete",
    ),
    "TIER_WITHOUT_LOCATION": Advice(
        "all records stay on the disks, whatever the local retention says",
        "set `tier.location` in the file of each node and start the service that saves there, or reset the "
        "topic's setting `remote_storage`",
    ),
    "BACKUP_FAILED": Advice(
        "no effect yet, but no complete backup has the new records",
        "mend what the message says, or read the service's log; it tries again by itself. If its runs are cut off, it "
        "may lack memory. If it is retired, stop it, and run `penstock backup unregister {location}`",
    ),
    "BACKUP_NOT_PRUNED": Advice(
        "no record is lost, but the location grows, and deleted records stay in it",
        "mend what the message says; the service needs credentials that may delete. If it is retired, stop it, and "
        "run `penstock backup unregister {location}`",
    ),
    "BACKUP_SERVICE_SILENT": Advice(
        "no effect yet, but new records may be in no backup",
        "start the service. If it runs, it hangs or cannot reach the cluster: read its log, and restart it. If it is "
        "retired: `penstock backup unregister {location}`",
    ),
    "MOVES_WAIT": Advice(
        "no effect: the partitions stay where they are",
        "start the node; or cancel the moves: `penstock topic reassignments` lists them, and "
        "`penstock topic reassign TOPIC --cancel` ends those of a topic",
    ),
    "OPEN_LISTENER": Advice(
        "no effect yet, but whoever reaches the node can read or change what it should not",
        "set up TLS and access control as docs/security.md describes, or close the port with a firewall",
    ),
    "ANONYMOUS_ACCESS": Advice(
        "no effect yet, but whoever reaches the node may do what is allowed to all users",
        "set security.require_login = true on each node. If callers without a login are meant, add the same ACLs for "
        "ANONYMOUS, which ends this warning",
    ),
    "BROKER_RESTARTS": Advice(
        "writes to its partitions wait for some seconds each time that it ends",
        "the log of node {node_id} says why it ends; if not, it was killed: for lack of memory, or by a liveness probe",
    ),
    "COORDINATOR_FAILED": Advice(
        "its consumer groups, queues or transactions stop for some seconds each time, and then go on with nothing lost",
        "the log of node {node_id} has the error: report it, and install a version that mends it. Clients go on by "
        "themselves meanwhile",
    ),
    "VOTER_CHANGE_WAITS": Advice(
        "no effect; the voters cannot be changed in another way meanwhile",
        "start node {node_id}; or cancel the change: `penstock cluster remove-voter {node_id}`",
    ),
    "MIXED_VERSIONS": Advice(
        "no effect; what only the newer version can do is refused with UNSUPPORTED",
        "upgrade the older nodes, one after the other: stop one when `penstock cluster restart-check NODE` allows it, "
        "install the new version, and start it (docs/operations/upgrades.md)",
    ),
    "BROKER_SILENT": Advice(
        "unknown: its partitions may stand still. If the controller does not hear it either, other nodes take them",
        "ask again. If it lasts, the log of node {node_id} says whether it is overloaded; if not, check the network "
        "and the certificates between the two nodes",
    ),
    "BROKER_OVERLOADED": Advice(
        "all its clients wait longer; if it gets worse, the node counts as down and loses its leaderships",
        "`penstock client list` shows which client keeps it busy, and `penstock quota set` limits that client. If its "
        "machine lacks processor time, end other programs there, or give it more",
    ),
    "DISK_SLOW": Advice(
        "each write to its partitions waits for this disk, also where another node leads",
        "if nodes are overloaded too, mend that first: then commits are slow on a good disk. Otherwise "
        "see what else uses the disk, and whether the machine's log reports errors of it. If it stays slow, "
        "replace it (docs/operations/disasters.md); or, if other nodes can take its partitions, "
        "`penstock broker drain {node_id}`",
    ),
    "REPLICA_DAMAGED": Advice(
        "readers of these offsets wait while this node leads; the records have one copy less",
        "wait while it is repairing. Else start or upgrade the nodes that are named, or make room on node {node_id}. "
        "If they are gone for good, see docs/operations/damage.md",
    ),
    "RECORDS_LOST": Advice(
        "readers of these offsets get an error; all other records can be read and written",
        "restore a backup, or `penstock topic give-up --topic {topic} --partition {partition}` "
        "(docs/operations/damage.md)",
    ),
    "DISK_FAILING": Advice(
        "no effect while other replicas have the records",
        "`penstock broker check-store`, then replace the disk of node {node_id} (docs/operations/disasters.md)",
    ),
    "STORE_UNCHECKED": Advice("no effect; damage may go unnoticed", "`penstock broker check-store {node_id}`"),
    "CLOCK_OFF": Advice(
        "the node deletes nothing by age and compacts nothing. It uses the time of most nodes; if they do not agree, "
        "it may refuse records as too old, and tokens as expired",
        "set the clock of node {node_id} right, and check its time synchronization. No restart is needed. "
        "If its clock is right, start the other nodes, or set their clocks",
    ),
    "CERTIFICATE_ENDS": Advice(
        "no effect yet; once it has expired, clients or other nodes cannot connect",
        _RENEW,
    ),
    "CERTIFICATE_ENDED": Advice(
        "open connections go on; new ones of clients or other nodes fail",
        _RENEW,
    ),
    "CERTIFICATE_UNSUITABLE": Advice(
        "clients or other nodes that check for this flaw cannot connect",
        "give node {node_id} a certificate without this flaw: `penstock certificates show {file}`",
    ),
    "CERTIFICATE_UNUSABLE": Advice(
        "no effect yet, but a restart would take these files, or fail",
        "mend what the message names on node {node_id}, and do not restart it: `penstock certificates show {file}`",
    ),
    "SEGMENTS_REFUSED": Advice(
        "no effect yet; records go to the state store, which grows and does not shrink by itself",
        "remove the cause that the message names; then `penstock broker compact-store {node_id}` returns the space",
    ),
    "AUDIT_LOG_FAILING": Advice(
        "calls go on; a file that is not rotated grows, and a line that is not written is lost",
        "make room, and let the node write the file and its folder; the next line that succeeds ends this warning",
    ),
    "FILES_RUN_OUT": Advice(
        "no effect yet; at the limit, new connections of clients and other nodes fail",
        "`penstock client list` shows who has the connections; or raise the limit (LimitNOFILE in systemd)",
    ),
    "CONNECTIONS_REFUSED": Advice(
        "new connections wait or fail, most of all those from the same address; clients that have logged in go on",
        "if the address is not yours, block it in a firewall. If too many have made no call, raise "
        "limits.quiet_connections and the open-file limit. Otherwise spread the clients over more nodes",
    ),
    "LIMIT_NEAR": Advice("no effect yet; at the limit, requests for more are refused", _LIMIT),
    "LIMIT_REACHED": Advice("programs that would exceed the limit are refused; the others go on", _LIMIT),
    "TRANSACTION_STUCK": Advice(
        "readers of committed records wait at this transaction",
        "`penstock transaction describe {transactional_id}` shows what it waits for: start that node",
    ),
    "QUEUE_FULL": Advice(
        "workers get no new jobs of the queue until open ones are settled; producers go on",
        "`penstock queue describe {queue}` shows what is open. If dead letters are not written, mend that first. If "
        "jobs are put back or wait for one key, mend the workers; give long delays a queue of their own. Or allow "
        "more: `penstock queue alter {queue} --max-open N`",
    ),
    "QUEUE_CANNOT_WRITE": Advice(
        "workers can neither take nor settle jobs of these queues; nothing is lost",
        f"the topic __queues refuses writes, so {_MISSING}",
    ),
    "QUEUE_CANNOT_READ": Advice(
        "the jobs of these partitions wait; those of others go on",
        "`penstock queue describe {queue}` shows each partition's error. Start the nodes that are down. If the leader "
        "runs, look at its log, and at the network between it and node {node_id}",
    ),
    "DEAD_LETTERS_REFUSED": Advice(
        "jobs that are given up stay open, and nothing is lost; with 10,000 of them the queue is full",
        "mend what the message says: create the dead-letter topic again, start its nodes, or give the user who has set "
        "it the rights to read the queue's topics and to write to it. The letters then follow by themselves. "
        "`penstock queue describe {queue}` names the topic",
    ),
    "QUEUE_WAITS_FOR_CLOCK": Advice(
        "jobs with the header penstock.not-before wait, also if they are due; retries and other jobs go on",
        "start the other nodes, or set the clocks right. After a jump of most clocks, this ends within 10 minutes",
    ),
    "QUEUE_READS_COMPACTED": Advice(
        "a waiting job is deleted when a later record has its key; no worker gets it, and it has no dead letter",
        "if each job must be done: `penstock topic alter TOPIC --config cleanup_policy=delete`",
    ),
    "JOBS_VANISHED": Advice(
        "no worker gets these jobs, and they have no dead letters",
        "run more workers, or keep records longer with `penstock topic alter TOPIC --config retention_ms=MS`. If "
        "nobody needs the queue any more: `penstock queue delete {queue}`",
    ),
}
"""The advice for each reason."""


class _AdvicePlaceholders(dict[str, str]):
    """The names that a problem has, and placeholders for those that it lacks."""

    def __missing__(self, name: str) -> str:
        return name.upper()


def advice_for(problem: Problem) -> Advice | None:
    """Return the advice for a problem, or None for a reason that only a newer server knows."""
    found = ADVICE.get(problem.reason)
    if found is None:
        return None
    return Advice(
        found.effect,
        _PLACEHOLDERS.sub(lambda match: _filled(match, _AdvicePlaceholders(problem.metadata)), found.remedy),
    )


def _filled(match: re.Match[str], names: Mapping[str, str]) -> str:
    """Fill in a placeholder safely, because users choose these names and an administrator runs the commands."""
    if match["command"]:
        return command_line(match["command"], names[match["argument"]], options=match["options"])
    text = names[match["word"]]
    name = text.removesuffix(SKIPPING).removesuffix(ATTACHING) if match["word"] == "backup" else text
    return shell_word(name) + text.removeprefix(name)


def advice_for_all(problems: Sequence[Problem]) -> Advice | None:
    """Return the advice for problems of one reason: with the names of the first, and the other nodes that need it."""
    advice = advice_for(problems[0])
    if advice is not None and "{internal_topic}" in ADVICE[problems[0].reason].remedy:  # there are at most three
        return Advice(advice.effect, ", and ".join(one.remedy for one in map(advice_for, problems) if one))
    others = [node for node in nodes_of(problems) if node not in nodes_of(problems[:1])]
    if advice is None or not others or "{node_id}" not in ADVICE[problems[0].reason].remedy:
        return advice
    named = f"nodes {others}" if len(others) > 1 else f"node {others[0]}"
    return Advice(advice.effect, f"{advice.remedy}. The same for {named}")


def nodes_of(problems: Iterable[Problem]) -> list[int]:
    """Return the ids of the nodes that problems are about, in order."""
    named = (problem.metadata.get("node_id", "") for problem in problems)
    return sorted({int(node_id) for node_id in named if node_id.isdecimal()})
