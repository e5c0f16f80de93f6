"""The texts of each health condition: its wording, what it means for clients, and which command fixes it. Pure.

Nodes send a condition's details as fields beside its message, so a change of wording changes nothing else.
"""

import re
from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple, Protocol

from penstock.protocol.printable import command_line, shell_word

ATTACHING, SKIPPING = " --attach", " --skip-damaged"
"""These suffixes follow the backup's name in a topic's setting `restoring`, if the restore began with these options."""
_PLACEHOLDERS = re.compile(
    r"(?P<command>penstock \w+ (?:token |job )?[\w-]+) \{(?P<argument>\w+)\}(?: \{(?P<second>\w+)\})? ?"
    r"(?P<options>[^`{]*)|\{(?P<word>\w+)\}"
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


class ConditionText(NamedTuple):
    """All that is said about one reason. Names in braces are from the problem's metadata and details."""

    effect: str = ""
    remedy: str = ""
    one: str = ""
    """The message. Empty if the code that finds the condition composes it."""
    many: str = ""
    """The start of the line that several {nodes} share. Empty if each has its own line."""
    each: str = ""
    """What that line says about each node."""
    cases: Mapping[str, ConditionText] = frozendict()
    """Other texts, chosen by the detail `case`. Each has its own line, and by default its row's effect and remedy."""


_SPACE = "delete or trim topics, or add space"
_UNREPAIRED = (
    "broker {node_id} cannot repair offsets {first} to {last} of partition {partition} of {topic!r} in {file}{more}: "
    "{why}{among}"
)
_RENEW = (
    "replace {file} on node {node_id}; no restart is needed. If `penstock certificates create DIR` made it, the "
    "same command renews it"
)
_ROOM = (
    "add disk space, or raise store_bytes or store_map_bytes if one is set. Or delete records: "
    "`penstock broker logs {node_id}` shows the sizes (its producer_bytes, of request ids, go only with their topic or "
    "after producer_expiry_ms)"
)
_LIMIT = "do what the message says. docs/operations/limits.md explains each limit"
_QUOTA = (
    "let the team do what the message says, or raise the quota with `penstock quota set LIMIT=VALUE --prefix PREFIX`. "
    "`penstock quota list` shows the usage"
)
_MISSING = "first fix the problems of nodes and links that health also lists"
_RESTART = "restart node {node_id} when `penstock cluster restart-check {node_id}` allows it"
_NETWORK = "the firewall, the routes, advertise.peer and the certificates"
CONDITIONS: Mapping[str, ConditionText] = {
    "NO_CONTROLLER": ConditionText(
        "nothing can be changed, and nodes soon refuse to publish and consume",
        f"start the voters that do not run. If most run, check {_NETWORK} between them",
        one="this node knows no controller: none is elected, or this node is cut off",
    ),
    "BROKER_FENCED": ConditionText(
        "no effect, as long as other nodes have its partitions; one more failure may stop writes",
        "if it does not run, `penstockd start --config FILE` on its machine, with the data directory as it is. If it "
        "ends again, its log says why. If it runs, it is frozen or cut off: check its network and its peer "
        "certificate. If the machine is gone for good: `penstock broker decommission {node_id}`, or for a voter a new "
        "machine with the same node id (docs/operations/disasters.md)",
        one="broker {node_id} at {address} is fenced: it has stopped or does not respond",
        many="{nodes} are fenced: they have stopped or do not respond",
        each="at {address}",
    ),
    "BROKER_CUT_OFF": ConditionText(
        "no effect, as long as other nodes have its partitions; one more failure may stop writes",
        "do not start node {node_id}: it is running. It joins again when its other listed problems are fixed",
        one="broker {node_id} runs, but is fenced",
    ),
    "LINK_BROKEN": ConditionText(
        "leaderships move to nodes that reach each other; one more failure may stop writes",
        f"check {_NETWORK} between node {{node_id}} and the others that are named. Until that is fixed, it may be "
        "stopped if `penstock cluster restart-check {node_id}` allows it",
    ),
    "BROKER_UNFIT": ConditionText(
        "its leaderships move to other nodes; one more failure may stop writes",
        "fix its broken links first, if any. If records take long, look for lost packets between the nodes that are "
        f"named. Otherwise see its log and that of its machine; if it stays so, {_RESTART}",
    ),
    "BROKER_NOT_SERVING": ConditionText(
        "this node refuses their calls, so they use other nodes",
        f"the log of node {{node_id}} says why. Most voters must run and reach it: check {_NETWORK}",
    ),
    "BROKER_UNREACHABLE": ConditionText(
        "clients on this machine cannot use the partitions and groups of that node",
        "open the port in the firewall, or set advertise.client (or .kafka) of node {node_id} to an address of its "
        "own that clients reach, and restart it. Behind a tunnel or NAT, give clients --address-map. If they need only "
        "a proxy's address, pass --behind-proxy to this command",
    ),
    "PARTITION_STALLED": ConditionText(
        "nothing that is published to these partitions is acknowledged", f"{_MISSING}. If there are none, {_RESTART}"
    ),
    "PARTITION_FLAPPING": ConditionText(
        "writes to these partitions wait or fail again and again",
        f"{_MISSING}. If there are none, look at the load, the disk and the network of node {{node_id}}, or stop it "
        "when `penstock cluster restart-check {node_id}` allows it",
    ),
    "COORDINATOR_STALLED": ConditionText(
        "its consumer groups, queues or transactions wait", f"{_MISSING}. If there are none, {_RESTART}"
    ),
    "GROUP_STALLED": ConditionText(
        "the group gets further behind",
        "fix or restart the member that hangs: `penstock group describe {group}` shows who has the partition",
    ),
    "REBALANCE_WAITS": ConditionText(
        "nobody reads the partitions that change their owner, at most until the rebalance timeout ends",
        "fix or stop the member that is waited for: `penstock group describe {group}` shows the members",
    ),
    "SUBSCRIBER_STALLED": ConditionText(
        "the group commits nothing beyond these records, until the stream's acknowledge_timeout ends",
        "let the subscriber acknowledge each response: `penstock group describe {group}` shows the members",
    ),
    "TRANSACTION_OPEN": ConditionText(
        "readers of committed records get nothing that was written after it began",
        "let the program end its transactions sooner. If it hangs: `penstock transaction abort {transactional_id}`",
    ),
    "BROKER_DRAINING": ConditionText(
        "no effect; the node hands over its leaderships and gets no new partitions",
        "nothing, if it is stopping or is to be removed. If it is to stay: `penstock broker undrain {node_id}`",
        one="broker {node_id} is draining, until it is undrained or started again",
        many="{nodes} are draining",
    ),
    "VOTER_NOT_ADMITTED": ConditionText(
        "no effect; records may be lost if another disk is lost",
        "nothing: wait until all other voters run",
        one="broker {node_id} came back with a new disk and does not vote yet; "
        "until it does, no other broker's disk may be lost",
        many="{nodes} came back with new disks and do not vote yet; until they do, no other broker's disk may be lost",
    ),
    "VOTER_OUTDATED": ConditionText(
        "no effect, as long as other nodes have its partitions; one more failure may stop writes",
        "move the data directory DIR of node {node_id} away, run `penstockd format --join --data-dir DIR --node-id "
        "{node_id} --cluster-id {cluster_id}`, and start the node",
    ),
    "NODE_ID_REUSED": ConditionText(
        "no effect yet, but the second process takes the place of the first whenever that one is down",
        "do not start the second process again as it is. Give it its own node_id and an empty data directory: "
        "`penstockd format --join --data-dir DIR --node-id ID --cluster-id {cluster_id}`",
    ),
    "STORE_FULL": ConditionText(
        "nobody can publish to a partition that has too few in-sync replicas on nodes with space",
        f"{_ROOM}, and `penstock topic trim TOPIC --before TIME` or `penstock topic delete TOPIC` frees them",
        one=f"the store of broker {{node_id}} is full, refuses writes and leads only if no other broker can: {_SPACE}",
        many=f"the stores of {{nodes}} are full, refuse writes and lead only if no other broker can: {_SPACE}",
    ),
    "STORE_NEARLY_FULL": ConditionText(
        "no effect yet, except that prefixes beyond their quota can write only few dead letters and tombstones",
        f"{_ROOM}, and `penstock topic alter TOPIC --config retention_ms=MS` limits how long they are kept",
        one=f"the store of broker {{node_id}} is nearly full: {_SPACE}",
        many=f"the stores of {{nodes}} are nearly full: {_SPACE}",
    ),
    "NO_KAFKA_LISTENER": ConditionText(
        "Kafka's clients cannot use the partitions that these nodes lead",
        "set listen.kafka in their configuration and start them again",
        one="brokers {lacking} have no listener for Kafka's clients, others have one: set listen.kafka on all",
    ),
    "OFFLINE_PARTITION": ConditionText(
        "nobody can publish to the partition or consume from it",
        "bring one of the named nodes back. Only if all of them are lost for good, with the loss of records: "
        "`penstock topic alter {topic} --config unclean_leader_election=true`",
    ),
    "UNDER_MIN_ISR": ConditionText(
        "nobody can publish to the partition; consumers get what was acknowledged",
        _MISSING,
    ),
    "UNDER_REPLICATED": ConditionText(
        "no effect; one more failure may stop writes",
        f"{_MISSING}. A replica then catches up by itself: see `penstock topic describe {{topic}} --offsets`",
    ),
    "REPLICAS_SHARE_MACHINE": ConditionText(
        "no effect yet; the loss of that one machine may stop writes, or lose acknowledged records",
        "`penstock cluster rebalance`. With fewer machines than replicas, add a machine first, or "
        "`penstock topic alter TOPIC --replication-factor N`",
    ),
    "NO_SPARE_REPLICA": ConditionText(
        "no effect yet; these topics refuse writes while one of their nodes is down, so `restart-check` says no",
        "`penstock topic alter {first_topic} --reset min_insync_replicas`, or more replicas. To restart nevertheless, "
        "`penstock cluster restart-check NODE --allow-under-min-isr`",
        one="min_insync_replicas is the number of replicas in: {topics}",
    ),
    "REPLICAS_SHARE_RACK": ConditionText(
        "no effect; the loss of a rack takes more replicas than it has to", "`penstock cluster rebalance`"
    ),
    "VOTERS_SHARE_MACHINE": ConditionText(
        "no effect yet; the loss of that one machine may stop the whole cluster",
        "`penstock cluster add-voter NODE` on a machine without a voter, and `penstock cluster remove-voter NODE` for "
        "one of those named. With fewer than three machines, keep one voter",
    ),
    "MACHINE_NOT_NAMED": ConditionText(
        "no effect yet, but if such a node shares its machine, two replicas may be on it unnoticed",
        "set machine in their configuration and start them again",
    ),
    "TWO_VOTERS": ConditionText(
        "no effect yet; nobody can publish or consume once one of the two is down",
        "`penstock cluster add-voter NODE`; or, with two nodes in all, `penstock cluster remove-voter NODE`",
        one="there are two voters, {voters}: the whole cluster stops if one of them does",
    ),
    "LISTENER_MISSING": ConditionText(
        "clients that connect to this listener cannot reach the partitions and groups of these nodes",
        "give all nodes the table [listeners.{listener}], or none, and restart them in turn",
        one="brokers {lacking} lack {key}, which others have",
    ),
    "EVEN_VOTERS": ConditionText(
        "no effect, but four voters survive only one failure, as three do",
        "`penstock cluster add-voter NODE` or `penstock cluster remove-voter NODE`",
        one="there are {count} voters, {voters}, which are no safer than {fewer} voters",
    ),
    "TOO_FEW_REPLICAS": ConditionText(
        "no effect yet; groups, queues and transactions survive fewer lost nodes than the voters do",
        "`penstock topic alter {internal_topic} --replication-factor {replication_factor} --wait`",
        one="the internal topic {name!r} needs {needed} replicas to be as safe as the voters, and has {count}",
    ),
    "RESTORE_UNFINISHED": ConditionText(
        "nobody can publish to the topic, and consumers get only what was restored so far",
        "nothing, while `penstock backup restore` runs. If it was interrupted, this goes on where it was, with "
        "the other options as before: `penstock backup restore PLACE --backup {backup}`",
    ),
    "MIRROR_NOT_RUNNING": ConditionText(
        "consumers get nothing new of these topics, and what the source deletes meanwhile is never copied",
        "start `penstock mirror run` as before: it goes on where it was. If it runs, the message or its log says what "
        "it waits for. If the source is lost for good: `penstock mirror promote` with --force",
    ),
    "MIRROR_INCOMPLETE": ConditionText(
        "if the source were lost now, more than its last seconds would be missing here",
        "`penstock mirror status` shows what is missing, and the next step",
    ),
    "MIRROR_STOPPED": ConditionText(
        "consumers get nothing new of these partitions; the others go on",
        "`penstock mirror status` shows the cause and the next step for each",
    ),
    "PROMOTION_UNFINISHED": ConditionText(
        "nobody can publish to these topics yet, and `penstock mirror run` does not copy them",
        "nothing, while `penstock mirror promote` runs. If it was interrupted, run it again",
    ),
    "TIER_NOT_SAVED": ConditionText(
        "no record is lost, but no complete backup has the new ones, and they may fill the disks",
        "start the service that runs `penstock backup create LOCATION --every 5m`, or read its log. If it runs, let it "
        "run more often, or fix what the message says. `penstock transaction list` shows an open transaction",
    ),
    "TIER_BEHIND": ConditionText(
        "no effect yet, but if backups do not keep up, the disk fills, or damage in the location is found late",
        "let `penstock backup create` run more often or without `--rate`, or lower the local retention of topics",
    ),
    "TIER_UNREADABLE": ConditionText(
        "readers of these old records wait; new records are written and read as usual",
        "check the location and the node's credentials. `penstock backup create LOCATION` names the objects that are "
        "missing, and `penstock backup verify LOCATION` those that are damaged. Put them back, for example from the "
        "bucket's versions",
    ),
    "TIER_NOT_PRUNED": ConditionText(
        "no record is lost, but the location grows, and deleted records stay in it",
        "fix what the message says, or read the log of the service that runs `penstock backup create LOCATION`. It "
        "needs `--keep`, and credentials that may delete",
    ),
    "TIER_WITHOUT_LOCATION": ConditionText(
        "all records stay on the disks, whatever the local retention says",
        "set `tier.location` in the file of each node and start the service that saves there, or reset the "
        "topic's setting `remote_storage`",
    ),
    "BACKUP_FAILED": ConditionText(
        "no effect yet, but no complete backup has the new records",
        "fix what the message says, or read the service's log; it tries again by itself. If its runs are cut off, it "
        "may lack memory. If it is retired, stop it, and run `penstock backup unregister {location}`",
    ),
    "BACKUP_NOT_PRUNED": ConditionText(
        "no record is lost, but the location grows, and deleted records stay in it",
        "do what the message says. If deleting was denied, give the service credentials that may delete. If it is "
        "retired, stop it, and run `penstock backup unregister {location}`",
    ),
    "BACKUP_SERVICE_SILENT": ConditionText(
        "no effect yet, but new records may be in no backup",
        "start the service. If it runs, it hangs or cannot reach the cluster: read its log, and restart it. If it is "
        "retired: `penstock backup unregister {location}`",
    ),
    "MOVES_WAIT": ConditionText(
        "no effect: the partitions stay where they are",
        "start the node; or cancel the moves: `penstock topic reassignments` lists them, and "
        "`penstock topic reassign TOPIC --cancel` ends those of a topic",
        one="{partitions} cannot move to broker {node_id}: it is down",
        many="partitions cannot move to {nodes}, which are down",
        each="{partitions}",
    ),
    "OPEN_LISTENER": ConditionText(
        "no effect yet, but whoever reaches the node can read or change what it should not",
        "set up TLS and access control as docs/security.md describes, or close the port with a firewall",
        one="other machines can reach broker {node_id}, and {listeners}",
        many="other machines can reach {nodes}",
        each="{listeners}",
    ),
    "LOGIN_NOT_REQUIRED_EVERYWHERE": ConditionText(
        "no effect yet, but at these nodes, callers without a login may read /metrics and do what ACLs allow them",
        'set security.require_login = true and access_control = "on" on these nodes, and restart them in turn',
        one="brokers {lacking} do not require a login, although brokers {requiring} do",
    ),
    "JWT_MAKES_TOKENS": ConditionText(
        "no effect yet, but whoever has had a JSON Web Token can keep its rights for good",
        "set security.require_login = true on each node. Then revoke the tokens that such users have made: "
        "`penstock user token list USER` shows them",
        one="broker {node_id} lets a JSON Web Token make tokens that outlive it",
        many="{nodes} let a JSON Web Token make tokens that outlive it",
    ),
    "TOKEN_EXPIRING": ConditionText(
        "no effect yet; once it has expired, the programs that use it are refused",
        "make a new token with `penstock user token create {user} --expires 90d`, and give it to these programs. Then, "
        "or if nobody needs it any more: `penstock user token revoke {token_id}`",
        one="the token {token_id} of user {user!r} ends in {left}, on {day}, and was last used {unused} ago",
        cases={
            "ended": ConditionText(
                "the programs that use it are refused",
                one="the token {token_id} of user {user!r} ended on {day}, and was last shown {unused} ago",
            )
        },
    ),
    "BROKER_RESTARTS": ConditionText(
        "writes to its partitions wait for some seconds each time that it ends",
        "the log of node {node_id} says why it ends; if not, it was killed: for lack of memory, or by a liveness probe",
    ),
    "COORDINATOR_FAILED": ConditionText(
        "its consumer groups, queues or transactions stop for some seconds each time, and then go on with nothing lost",
        "the log of node {node_id} has the error: report it, and install a version that fixes it. Clients go on by "
        "themselves meanwhile",
        one="the coordinator of {coordinated} has failed {times} on broker {node_id} in the last 10 minutes, "
        "because of an unexpected error",
        many="coordinators have failed on {nodes} in the last 10 minutes, because of unexpected errors",
        each="{coordinated} {times}",
    ),
    "VOTER_CHANGE_WAITS": ConditionText(
        "no effect; the voters cannot be changed in another way meanwhile",
        "start node {node_id}; or cancel the change: `penstock cluster remove-voter {node_id}`",
        one="broker {node_id} cannot become a voter: it is down",
    ),
    "MIXED_VERSIONS": ConditionText(
        "no effect; what only the newer version can do is refused with UNSUPPORTED",
        "upgrade the older nodes, one after the other: stop one when `penstock cluster restart-check NODE` allows it, "
        "install the new version, and start it (docs/operations/upgrades.md). Remove one that will never return: "
        "`penstock broker decommission NODE`, after `penstock cluster remove-voter NODE` if it is a voter",
        one="the brokers run different versions: {versions}",
    ),
    "BROKER_SILENT": ConditionText(
        "unknown: its partitions may stand still. If the controller does not hear it either, other nodes take them",
        "ask again. If it lasts, the log of node {node_id} says whether it is overloaded; if not, check the network "
        "and the certificates between the two nodes",
        one="broker {node_id} does not answer broker {asked_by}, "
        "so nothing is known of its partitions, disk, load and certificates",
        many="{nodes} do not answer, so nothing is known of their partitions, disks, load and certificates",
    ),
    "BROKER_OVERLOADED": ConditionText(
        "all its clients wait longer; if it gets worse, the node counts as down and loses its leaderships",
        "`penstock client list` shows which client keeps it busy, and `penstock quota set` limits that client. If its "
        "machine lacks processor time, end other programs there, or give it more",
        one="broker {node_id} is overloaded: {figures}",  # the detail has the node's stats, as a text
        many="{nodes} are overloaded",
        each="{figures}",
    ),
    "DISK_SLOW": ConditionText(
        "each write to its partitions waits for this disk, also where another node leads",
        "if nodes are overloaded too, fix that first: then commits are slow on a good disk. Otherwise "
        "see what else uses the disk, and whether the machine's log reports errors of it. If it stays slow, "
        "replace it (docs/operations/disasters.md); or, if other nodes can take its partitions, "
        "`penstock broker drain {node_id}`",
        one="the disk of broker {node_id} is slow: {figures}",
        many="the disks of {nodes} are slow",
        each="{figures}",
    ),
    "REPLICA_DAMAGED": ConditionText(
        "readers of these offsets wait while this node leads; the records have one copy less",
        "wait while it is repairing. Otherwise start or upgrade the nodes that are named, or make room on node "
        "{node_id}. If they are gone for good, see docs/operations/damage.md",
        one=_UNREPAIRED,
        cases={
            "repairing": ConditionText(
                one="broker {node_id} is repairing partition {partition} of {topic!r}, now at offset {first}{among}"
            ),
            "outdated": ConditionText(
                "readers of these offsets wait, and the outdated replica cannot catch up",
                "waiting does not help: only an outdated replica has these records, so do not remove it. "
                "`penstock topic give-up --topic {topic} --partition {partition} --force` takes them from it. Keys "
                "that were deleted since may reappear: delete them again (docs/operations/damage.md)",
                one=_UNREPAIRED,
            ),
        },
    ),
    "RECORDS_LOST": ConditionText(
        "readers of these offsets get an error; all other records can be read and written",
        "restore a backup, or `penstock topic give-up --topic {topic} --partition {partition}` "
        "(docs/operations/damage.md)",
        one=_UNREPAIRED,
    ),
    "DISK_FAILING": ConditionText(
        "no effect while other replicas have the records",
        "`penstock broker check-store`, then replace the disk of node {node_id} (docs/operations/disasters.md)",
        one="broker {node_id} has found damage in {files} files within a day",
    ),
    "STORE_UNCHECKED": ConditionText(
        "no effect; damage may go unnoticed",
        "`penstock broker check-store {node_id}`",
        one="the store of broker {node_id} was not checked whole for {span}",
    ),
    "CLOCK_OFF": ConditionText(
        "the node deletes nothing by age and compacts nothing. It uses the time of most nodes; if they do not agree, "
        "it may refuse records as too old, and tokens as expired",
        "set the clock of node {node_id} right, and check its time synchronization. No restart is needed. "
        "If its clock is right, start the other nodes, or set their clocks",
        one="the clock of broker {node_id} {state}",
        many="the clocks of {nodes} are off",
        each="{state}",
    ),
    "CERTIFICATE_ENDS": ConditionText(
        "no effect yet; once it has expired, clients or other nodes cannot connect",
        _RENEW,
        one="the certificate {file} of broker {node_id} ends in {left}, on {day}",
        many="certificates of {nodes} end soon",
        each="{file} in {left}, on {day}",
        cases={
            "chain": ConditionText(
                one="certificate number {number} in {file} of broker {node_id} {ends} on {day}; "
                "it is a CA's, which not all clients need"
            )
        },
    ),
    "CERTIFICATE_ENDED": ConditionText(
        "open connections go on; new ones of clients or other nodes fail",
        _RENEW,
        one="the certificate {file} of broker {node_id} ended on {day}",
        many="certificates of {nodes} have ended",
        each="{file} on {day}",
        cases={"early": ConditionText(one="the certificate {file} of broker {node_id} {state}")},
    ),
    "CERTIFICATE_UNSUITABLE": ConditionText(
        "clients or other nodes that check for this flaw cannot connect",
        "give node {node_id} a certificate without this flaw: `penstock certificates show {file}`",
        one="on broker {node_id}, {flaw}",
    ),
    "CERTIFICATE_UNUSABLE": ConditionText(
        "no effect yet, but a restart would take these files, or fail",
        "fix what the message names on node {node_id}, and do not restart it: `penstock certificates show {file}`",
        one="broker {node_id} goes on with the certificate that it read before: {why}",
        many="new certificates of {nodes} cannot be used, so the former ones are",
        each="{why}",
    ),
    "STORE_RESERVE_USED_UP": ConditionText(
        "where these nodes are needed, groups cannot commit, jobs are not taken or settled, and transactions stay open",
        f"{_ROOM}, and `penstock topic trim TOPIC --before TIME` or `penstock topic delete TOPIC` frees them. "
        "finished_retention_ms deletes nothing while queues cannot write, but with it `penstock topic describe TOPIC` "
        "names the offset for a trim that spares their jobs",
        one="the store of broker {node_id} is full, and its reserve for groups, queues and transactions is used up",
        many="the stores of {nodes} are full, and their reserves for groups, queues and transactions are used up",
    ),
    "SEGMENTS_REFUSED": ConditionText(
        "no effect yet; records go to the state store, which grows and does not shrink by itself",
        "remove the cause that the message names; then `penstock broker compact-store {node_id}` returns the space",
        one="broker {node_id} cannot write segments: {why}",
        many="{nodes} cannot write segments",
        each="{why}",
    ),
    "KEY_INDEX_BEHIND": ConditionText(
        "where this node leads, reads and appends by key wait or are refused; other writes and reads go on",
        "remove the cause that the message names. A new index needs time: penstock_key_index_lag shows its progress",
        one="on broker {node_id}, the index of keys of {index} is {lag} offsets behind: {why}",
        many="indexes of keys on {nodes} fail or are far behind",
        each="{index}: {why}",
    ),
    "AUDIT_LOG_FAILING": ConditionText(
        "calls go on; a file that is not rotated grows, and a line that is not written is lost",
        "make room, and let the node write the file and its folder; the next line that succeeds ends this warning",
        one="broker {node_id} {failure}",
    ),
    "FILES_RUN_OUT": ConditionText(
        "no effect yet; at the limit, new connections of clients and other nodes fail",
        "`penstock client list` shows who has the connections; or raise the limit (LimitNOFILE in systemd)",
        one="broker {node_id} has {opened} files and connections open, and may open {most}",
        many="{nodes} can soon open no more files and connections",
        each="{opened} of {most}",
    ),
    "CONNECTIONS_REFUSED": ConditionText(
        "new connections wait or fail, most of all those from the same address; clients that have logged in go on",
        "if the address is not yours, block it in a firewall. If too many have made no call, raise "
        "limits.quiet_connections and the open-file limit. Otherwise spread the clients over more nodes",
        one="broker {node_id} keeps turning clients away: {why}",
        many="{nodes} keep turning clients away",
        each="{why}",
    ),
    "LIMIT_NEAR": ConditionText("no effect yet; at the limit, requests for more are refused", _LIMIT),
    "LIMIT_REACHED": ConditionText("programs that would exceed the limit are refused; the others go on", _LIMIT),
    "GROUPS_REMOVED": ConditionText(
        "a program that comes back to such a group starts as a new one, so it repeats or skips records",
        "let programs that make a group for each run delete it, or read without a group. The broker's log names all "
        "removed groups; `penstock group seek` sets the offsets of one that is still needed",
        one="broker {node_id} has removed {count} group(s) within a day that were used once and then idle for 7 days, "
        "last {last}, because {full} had no room for a new one",
    ),
    "QUOTA_NEAR": ConditionText(
        "no effect yet; at the quota, only this prefix is refused more",
        _QUOTA,
        one="the prefix {named} uses {used} of its quota {key}={most}: {remedy}, or have the quota raised",
    ),
    "QUOTA_REACHED": ConditionText(
        "this prefix is refused more; no record is deleted, and other prefixes go on",
        _QUOTA,
        one="the prefix {named} cannot grow, since it uses {used} of its quota {key}={most}: {remedy}, or have the "
        "quota raised",
    ),
    "METRICS_LEFT_OUT": ConditionText(
        "no effect, but no alert fires for what is left out. What has members or falls behind is shown first",
        "delete groups and queues that are not used (`penstock group list --state empty`), or add nodes. "
        "`penstock quota set groups=N queues=N --prefix PREFIX` limits those of a team",
        one="broker {node_id} has no metrics for {things}, because it has too many",
        many="{nodes} leave things out of their metrics, because they have too many",
        each="{things}",
    ),
    "TRANSACTION_STUCK": ConditionText(
        "readers of committed records wait at this transaction",
        "`penstock transaction describe {transactional_id}` shows what it waits for: start that node",
    ),
    "QUEUE_FULL": ConditionText(
        "workers get no new jobs of the queue until open ones are settled; producers go on",
        "`penstock queue describe {queue}` shows what is open. If dead letters are not written, fix that first. If "
        "jobs are put back or wait for one key, fix the workers; give long delays a queue of their own. Or allow "
        "more: `penstock queue alter {queue} --max-open N`",
    ),
    "QUEUE_CANNOT_WRITE": ConditionText(
        "workers can neither take nor settle jobs of these queues; nothing is lost",
        f"the topic __queues refuses writes, so {_MISSING}",
    ),
    "QUEUE_CANNOT_READ": ConditionText(
        "the jobs of these partitions wait; those of others go on",
        "`penstock queue describe {queue}` shows each partition's error. Start the nodes that are down. If the leader "
        "runs, look at its log, and at the network between it and node {node_id}",
    ),
    "DEAD_LETTERS_REFUSED": ConditionText(
        "jobs that are given up stay open, and nothing is lost; with 10,000 of them the queue is full",
        "fix what the message says: create the dead-letter topic again, start its nodes, make room on their disks or "
        "in its quota, or give the user who has set it the rights to read the queue's topics and to write to it. "
        "The letters then follow by themselves. "
        "`penstock queue describe {queue}` names the topic",
    ),
    "QUEUE_WAITS_FOR_CLOCK": ConditionText(
        "jobs with the header penstock.not-before wait, also if they are due; retries and other jobs go on",
        "start the other nodes, or set the clocks right. After a jump of most clocks, this ends within 10 minutes",
    ),
    "QUEUE_READS_COMPACTED": ConditionText(
        "a waiting job is deleted when a later record has its key; no worker gets it, and it has no dead letter",
        "if each job must be done: `penstock topic alter TOPIC --config cleanup_policy=delete`",
    ),
    "JOBS_GIVEN_UP": ConditionText(
        "no worker gets these jobs until they are retried",
        "`penstock queue describe {queue}` names the topics of their dead letters, which say why. Remove the cause, "
        "and run `penstock queue retry {queue}`. To drop the jobs instead: `penstock topic trim TOPIC --everything` "
        "for each of those topics",
    ),
    "JOBS_HOLD_KEYS": ConditionText(
        "the later jobs of these keys wait; other keys go on until the queue is full",
        "the workers' logs say why the job fails. Remove the cause: it comes again by itself, or at once with "
        "`penstock queue job retry {queue} {job}`. To go on without it: `penstock queue job drop {queue} {job}`",
    ),
    "PAUSED_JOBS_EXPIRE": ConditionText(
        "retention goes on during a pause; no worker gets the jobs that it deletes, and they have no dead letters",
        "run `penstock queue resume {queue}`, or keep the records of its topics longer: `penstock topic alter TOPIC "
        "--config retention_ms=MS`, and no `retention_bytes`",
    ),
    "QUEUE_FORGOTTEN": ConditionText(
        "nothing is lost, but the job's topic keeps all records from there on, and grows until the disks are full",
        "`penstock queue describe {queue}` shows where jobs wait. Start its workers, and if it is paused, run "
        "`penstock queue resume {queue}`. To drop the waiting jobs instead: `penstock queue purge {queue}`. If nobody "
        "needs the queue any more: `penstock queue delete {queue}`",
    ),
    "RETENTION_HELD": ConditionText(
        "nothing is lost, but these topics grow until the disks are full",
        "`penstock topic describe {topic}` says which queue keeps each partition, and `penstock queue describe QUEUE` "
        "where its jobs wait. Run more workers, retry or trim its dead letters, or send jobs with long delays to a "
        "topic of their own. To drop the waiting jobs instead: `penstock queue purge QUEUE`. If nobody needs the queue "
        "any more: `penstock queue delete QUEUE`",
        one="records that a default retention would have deleted take {percent} % of the store of broker {node_id}. "
        "Most are in partition {partition} of {topic!r}, which is kept {cause}",
    ),
    "JOBS_VANISHED": ConditionText(
        "no worker gets these jobs, and they have no dead letters",
        "run more workers, or keep records longer with `penstock topic alter TOPIC --config retention_ms=MS`. If "
        "nobody needs the queue any more: `penstock queue delete {queue}`",
    ),
}
"""The texts for each reason."""
ADVICE: Mapping[str, Advice] = {reason: Advice(row.effect, row.remedy) for reason, row in CONDITIONS.items()}
"""The advice for each reason, apart from its special cases."""


def details_of(problem: Problem) -> Mapping[str, str]:
    """Return the details that a node has sent with a problem. Programs may pass problems without that attribute."""
    return getattr(problem, "details", {})


def text_for(reason: str, details: Mapping[str, str]) -> ConditionText | None:
    """Return the texts for a condition, or None for a reason that only a newer server knows."""
    row = CONDITIONS.get(reason)
    if row is None or (case := row.cases.get(details.get("case", ""))) is None:
        return row
    return case._replace(effect=case.effect or row.effect, remedy=case.remedy or row.remedy)


def worded(reason: str, **facts: object) -> tuple[str, dict[str, str]]:
    """Return the message of a condition, and its details. Raises KeyError if its row needs another fact."""
    details, row = {name: str(value) for name, value in facts.items()}, CONDITIONS[reason]
    return (row.cases[details["case"]] if "case" in details else row).one.format_map(details), details


class _AdvicePlaceholders(dict[str, str]):
    """The names that a problem has, and placeholders for those that it lacks."""

    def __missing__(self, name: str) -> str:
        return name.upper()


def advice_for(problem: Problem) -> Advice | None:
    """Return the advice for a problem, or None for a reason that only a newer server knows."""
    found = text_for(problem.reason, details_of(problem))
    if found is None:
        return None
    names = _AdvicePlaceholders({**details_of(problem), **problem.metadata})
    return Advice(found.effect, _PLACEHOLDERS.sub(lambda match: _filled(match, names), found.remedy))


def _filled(match: re.Match[str], names: Mapping[str, str]) -> str:
    """Fill in a placeholder safely, because users choose these names and an administrator runs the commands."""
    if match["command"]:
        arguments = (names[name] for name in match.group("argument", "second") if name)
        return command_line(match["command"], *arguments, options=match["options"])
    text = names[match["word"]]
    name = text.removesuffix(SKIPPING).removesuffix(ATTACHING) if match["word"] == "backup" else text
    return shell_word(name) + text.removeprefix(name)


def advice_for_all(problems: Sequence[Problem]) -> Advice | None:
    """Return the advice for problems of one reason: with the names of the first, and the other nodes that need it."""
    advice, row = advice_for(problems[0]), text_for(problems[0].reason, details_of(problems[0]))
    if advice is None or row is None:
        return None
    if "{internal_topic}" in row.remedy:  # there are at most three
        return Advice(advice.effect, ", and ".join(one.remedy for one in map(advice_for, problems) if one))
    others = [node for node in nodes_of(problems) if node not in nodes_of(problems[:1])]
    if not others or "{node_id}" not in row.remedy:
        return advice
    named = f"nodes {others}" if len(others) > 1 else f"node {others[0]}"
    return Advice(advice.effect, f"{advice.remedy}. The same for {named}")


def nodes_of(problems: Iterable[Problem]) -> list[int]:
    """Return the ids of the nodes that problems are about, in order."""
    named = (problem.metadata.get("node_id", "") for problem in problems)
    return sorted({int(node_id) for node_id in named if node_id.isdecimal()})
