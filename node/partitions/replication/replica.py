"""The state machine that switches a replica between leading and following. It does no IO: `shell` performs its outputs.

Owns: the partition's newest metadata (`view`), changes of role, the log bounds, and followers' requests to open a
session that arrived before this node leads their epoch ("early opens"). Invariants: a role begins only when its leader
epoch is durably recorded and every write of the previous role has finished (rule 26). The replica never acts in a lower
leader epoch than the last one it acted in. A node leads only in an epoch that was granted to its current node_epoch.

    from        to              when
    any         ENTERING        the metadata makes this node leader or follower in a new epoch (WriteLeaderEpoch)
    ENTERING    LEADING         that is durable, and this node leads the epoch
    ENTERING    FOLLOWING       that is durable, and another node leads the epoch
    any         IDLE            there is no leader, or it is this node in an epoch granted to another registration

A node_epoch numbers a node's registration, like Kafka's broker epoch. A replica has "acted" in a leader
epoch once it has durably recorded that it leads or follows in it. Rule numbers refer to replication-rules.md.
"""

from enum import Enum

from penstock.node.partitions.replication.epochs import LogBounds
from penstock.node.partitions.replication.events import (
    NO_LEADER,
    AppendRefusal,
    BecomeFollower,
    BecomeLeader,
    CloseReplicaSession,
    FollowerPosition,
    LeaderAndIsr,
    Outputs,
    RefuseReplicaSession,
    ReplicaRoleEnded,
    ReplicaSessionKey,
    ReplicaSessionRefusal,
    WriteHighWatermark,
    WriteLeaderEpoch,
)
from penstock.node.partitions.replication.follower import FollowerCore
from penstock.node.partitions.replication.leader import LeaderCore


class ReplicaRole(Enum):
    """The role of a replica in its partition. The module's docstring has the transitions."""

    IDLE = "idle"
    ENTERING = "entering"
    LEADING = "leading"
    FOLLOWING = "following"


class ReplicaCore:
    """The state machine of one replica's role, around the core of a leader or a follower.

    Takes events and returns outputs. The shell performs these in order and reports the outcome of every Write*. Fetches
    go straight to `leader`, batches and progress to `follower`; without that role they are dropped.
    """

    leader_type: type[LeaderCore] = LeaderCore
    follower_type: type[FollowerCore] = FollowerCore

    def __init__(self, node_id: int, log: LogBounds, acted_epoch: int, lag_max_ms: int) -> None:
        self.node_id = node_id
        self.role = ReplicaRole.IDLE
        self.log = log
        self.leader: LeaderCore | None = None
        self.follower: FollowerCore | None = None
        self.view: LeaderAndIsr | None = None
        self.acted_epoch = acted_epoch
        """Highest leader epoch in which the replica acted, as recorded durably."""
        self._lag_max_ms = lag_max_ms
        self._appends = 0
        """The number of this leader's appends that are still being written."""
        self._recovering = False
        """Whether an append has failed, and the appends queued behind it have not all finished yet."""
        self._checkpointed = log.high_watermark
        self._act_again = False
        """Whether recording the leader epoch has failed, and the next tick must repeat the write."""
        self._early_opens: dict[int, tuple[ReplicaSessionKey, FollowerPosition]] = {}
        self._repairing_below = 0
        """See `set_repairing`. The write may be queued behind that of the leader epoch, and outlast ENTERING."""

    # ---- roles

    def on_view(self, view: LeaderAndIsr, node_epoch: int, now_ms: int) -> Outputs:
        """The metadata changed. The caller must wait until it includes the registration of `node_epoch` (rule 26)."""
        if self._is_stale(view):
            return []
        is_same_epoch = self.view is not None and self.view.leader_epoch == view.leader_epoch
        self.view = view
        if is_same_epoch and self.role is ReplicaRole.LEADING and self.leader is not None:
            return self.leader.on_view(view, now_ms)
        if is_same_epoch and self.role in {ReplicaRole.FOLLOWING, ReplicaRole.ENTERING}:
            return []
        outputs = self._end_role()
        if view.leader == NO_LEADER or (view.leader == self.node_id and not self._is_granted(view, node_epoch)):
            return outputs + self._review_early_opens()
        self.role = ReplicaRole.ENTERING
        return [*outputs, WriteLeaderEpoch(view.leader_epoch), *self._review_early_opens()]

    def on_acted(self, leader_epoch: int, log: LogBounds | None, now_ms: int) -> Outputs:
        """The write that records `leader_epoch` (ActIn) and all earlier writes are durable.

        `log` has the bounds that were read from the store afterwards. It is None if the write failed.
        """
        if log is not None:
            self.acted_epoch = max(self.acted_epoch, leader_epoch)
        view = self.view
        if self.role is not ReplicaRole.ENTERING or view is None or view.leader_epoch != leader_epoch:
            return []
        if log is None:
            self._act_again = True
            return []
        log.high_watermark = min(max(self.log.high_watermark, log.high_watermark), log.log_end_offset)
        self.log = log
        self._appends, self._recovering = 0, False
        return self._lead(view, now_ms) if view.leader == self.node_id else self._follow(view)

    def _lead(self, view: LeaderAndIsr, now_ms: int) -> Outputs:
        self.role = ReplicaRole.LEADING
        self.leader = self.leader_type(self.node_id, view, self.log, self._lag_max_ms, now_ms)
        self.leader.set_repairing(self._repairing_below)  # it has no session to end yet
        return [BecomeLeader(view.leader_epoch), *self.leader.advance_watermark(), *self._review_early_opens()]

    def _follow(self, view: LeaderAndIsr) -> Outputs:
        self.role = ReplicaRole.FOLLOWING
        self.follower = self.follower_type(view.leader, view.leader_epoch, self.log)
        return [BecomeFollower(view.leader, view.leader_epoch)]

    def close(self) -> Outputs:
        """The partition no longer belongs to this node, or the node is stopping."""
        return self._end_role()

    def _end_role(self) -> Outputs:
        outputs: Outputs = [ReplicaRoleEnded()] if self.role in {ReplicaRole.LEADING, ReplicaRole.FOLLOWING} else []
        if self.follower is not None and self.follower.session is not None:
            outputs.append(CloseReplicaSession(self.follower.session, retry=False))
        self.role, self.leader, self.follower = ReplicaRole.IDLE, None, None
        self._act_again = False
        return outputs

    def _is_stale(self, view: LeaderAndIsr) -> bool:
        """Whether the epoch is lower than the last one acted in (rule 26), or the metadata is older than ours."""
        if view.leader_epoch < self.acted_epoch:
            return True
        return self.view is not None and view.partition_epoch < self.view.partition_epoch

    def _is_granted(self, view: LeaderAndIsr, node_epoch: int) -> bool:
        """Whether the epoch was granted to this node's current registration (rule 26)."""
        return view.leader_node_epoch == node_epoch

    def tick(self, now_ms: int, *, checkpoint: bool = True) -> Outputs:
        """Called every few hundred ms. With `checkpoint`, write the high watermark if it has moved."""
        outputs: Outputs = []
        if self._act_again and self.view is not None:
            self._act_again = False
            outputs.append(WriteLeaderEpoch(self.view.leader_epoch))
        if self.leader is not None:
            outputs += self.leader.tick(now_ms)
        if checkpoint and self.has_checkpoint and self.role is not ReplicaRole.ENTERING:
            self._checkpointed = mark = min(self.log.high_watermark, self.log.durable_end)
            outputs.append(WriteHighWatermark(mark))
        return outputs

    @property
    def is_timed(self) -> bool:
        """Whether `tick` may have more to do than a checkpoint. A follower has no timers."""
        return self.leader is not None or self._act_again

    @property
    def is_quiescent(self) -> bool:
        """Whether `tick` has nothing to do but a checkpoint until something else happens, however long that takes."""
        return not self._act_again and (self.leader is None or self.leader.is_quiescent)

    @property
    def has_checkpoint(self) -> bool:
        """Whether the high watermark has moved since it was written."""
        return min(self.log.high_watermark, self.log.durable_end) != self._checkpointed

    # ---- appends

    def append_refusal(self) -> AppendRefusal | None:
        """Return why this replica accepts no append at the moment, or None."""
        if self.leader is None:
            return AppendRefusal.NOT_LEADER
        if self._recovering:
            return AppendRefusal.RECOVERING
        return self.leader.append_refusal()

    def append_records(self, record_count: int) -> int:
        """Assign offsets as leader and return the base offset. The shell writes the batch and calls `on_commits`."""
        if self.leader is None:
            raise RuntimeError("append_records was called on a replica that does not lead")
        base = self.leader.append_records(record_count)
        self._appends += 1
        return base

    def on_commits(self, done: int, failed: int, durable_end: int) -> Outputs:
        """Appends have finished; called once for each commit with their number and the log's durable end after it."""
        self._appends = self._appends - done - failed if self._appends > done + failed else 0
        log, leader, follower = self.log, self.leader, self.follower
        if leader is None and follower is None:
            return []
        if self._recovering:
            self._recovering = self._appends > 0
            return []
        if durable_end > log.durable_end:
            log.durable_end = durable_end
        outputs: Outputs = []
        if leader is not None:
            outputs = leader.advance_watermark()
        elif follower is not None and done:
            outputs = follower.on_appended(done)
        return outputs + self._on_failures(failed, durable_end) if failed else outputs

    def _on_failures(self, failed: int, durable_end: int) -> Outputs:
        self.log.cut(durable_end)
        if self.leader is not None:
            # Appends that are already queued will fail too. Until they have, nothing new is accepted.
            self._recovering = self._appends > 0
            return self.leader.on_append_failed()
        return self.follower.on_append_failed(failed) if self.follower is not None else []

    # ---- followers of this replica

    def on_open(self, follower: int, session: ReplicaSessionKey, position: FollowerPosition) -> Outputs:
        """A follower opens a session. If it knows a newer epoch than this node does, the open waits (rule 3)."""
        if self.leader is not None and position.leader_epoch <= self.leader.leader_epoch:
            return self.leader.on_open(follower, session, position)
        if follower not in self._early_opens or self._early_opens[follower][0] < session:
            self._early_opens[follower] = (session, position)
        return self._review_early_opens()

    def _review_early_opens(self) -> Outputs:
        outputs: Outputs = []
        for follower, (session, position) in list(self._early_opens.items()):
            if self._is_early(position.leader_epoch):
                continue
            del self._early_opens[follower]
            if self.leader is not None:
                outputs += self.leader.on_open(follower, session, position)
            else:
                outputs.append(RefuseReplicaSession(follower, session, ReplicaSessionRefusal.NOT_LEADER))
        return outputs

    def _is_early(self, leader_epoch: int) -> bool:
        if self.view is None or leader_epoch > self.view.leader_epoch:
            return True
        entering = self.role is ReplicaRole.ENTERING and self.view.leader == self.node_id
        return entering and leader_epoch == self.view.leader_epoch

    # ---- the leader of this replica

    def connect(self, session: ReplicaSessionKey) -> Outputs:
        """Open a new session in the stream to the leader.

        The shell calls this after BecomeFollower and after each CloseReplicaSession with retry.
        """
        return self.follower.connect(session) if self.follower is not None else []

    def disconnect(self) -> Outputs:
        """The stream to the leader broke."""
        return self.follower.disconnect() if self.follower is not None else []

    def on_divergence(self, session: ReplicaSessionKey, leader_epoch: int, end_offset: int) -> Outputs:
        """The leader has reported where the logs diverge. See FollowerCore."""
        if self.follower is None:
            return []
        return self.follower.on_divergence(session, leader_epoch, end_offset)

    def on_seed(
        self,
        session: ReplicaSessionKey,
        start_offset: int,
        epochs: tuple[tuple[int, int], ...],
        tombstones_below: int = 0,
    ) -> Outputs:
        """The leader has sent a seed: the state at its log start, from which this replica starts its log anew."""
        if self.follower is None:
            return []
        return self.follower.on_seed(session, start_offset, epochs, tombstones_below)

    def on_refused(self, session: ReplicaSessionKey) -> Outputs:
        """The leader has refused or ended the session. See FollowerCore."""
        return self.follower.on_refused(session) if self.follower is not None else []

    def on_cut(self, *, succeeded: bool, end_offset: int | None = None) -> Outputs:
        """A truncation or reset is durable, or it failed. `end_offset`: where the log ends now."""
        return self.follower.on_cut(succeeded=succeeded, end_offset=end_offset) if self.follower is not None else []

    # ---- removal of old records

    def begin_removal(self, tombstones_below: int) -> bool:
        """Return whether tombstones below this offset may be removed now: every replica has passed them (rule 19).

        The answer may have changed since the compaction began. After the write, `end_removal` must be called.
        """
        if self.leader is not None:
            return self.leader.begin_removal(tombstones_below)
        return tombstones_below <= max(self.log.tombstones_below, self.passed_offset)

    def end_removal(self) -> None:
        """The removal is durable, or has failed."""
        if self.leader is not None:
            self.leader.end_removal()

    def set_repairing(self, tombstones_below: int) -> Outputs:
        """Note that a repair's batches lack tombstones below this offset, or with 0 that its write is over (rule 74).

        That holds for a leadership that begins meanwhile, too.
        """
        self._repairing_below = tombstones_below
        return self.leader.set_repairing(tombstones_below) if self.leader is not None else []

    @property
    def passed_offset(self) -> int:
        """Every replica has the records below this offset, as far as this one knows (rule 19)."""
        if self.leader is not None:
            return self.leader.passed_offset
        return self.follower.passed_offset if self.follower is not None else 0

    def move_start(self, log_start_offset: int) -> Outputs:
        """As leader, move the log start."""
        return self.leader.move_start(log_start_offset) if self.leader is not None else []

    def on_start_moved(self, log_start_offset: int, first_offset: int) -> Outputs:
        """A WriteLogStart has finished, successfully or not.

        The arguments are the durable log start and first batch now.
        """
        log = self.log
        log.log_start_offset, log.first_offset = log_start_offset, first_offset
        log.high_watermark = max(log.high_watermark, log_start_offset)
        if self.leader is not None:
            return self.leader.on_start_moved()
        return self.follower.on_start_moved() if self.follower is not None else []

    def on_compacted(self, tombstones_below: int) -> None:
        """Compaction may have removed tombstones below this offset, durably."""
        self.log.tombstones_below = max(self.log.tombstones_below, tombstones_below)
