"""The tests that must not be marked to run less often. test_selection.py checks these `tests.entries`.

PROMISES names, for each promise of docs/guarantee.md, tests that continuous integration runs. A key is the beginning
of a promise in bold type, or of a row of the table of faults. Each promise must have a key.

PARTS names, for each part of Penstock, tests that `make test` runs.
"""

ROWS = "simulation/test_guarantee.py::test_the_guarantee_holds_under_the_faults_of_a_row"
"""It plays each fault that replication-rules/faults.md names for the simulation."""
LASTING = "simulation/test_lasting.py::test_a_world_ends_well"
HEALED = "simulation/test_lasting.py::test_the_faults_that_show_a_deliberate_bug_are_healed_without_it"
KILLED = "cluster/replication/test_acknowledged_survives.py"
LOST_AND_PAUSED = "cluster/replication/test_lost_and_paused.py"


def chaos(name):
    return f"chaos/test_scenarios.py::test_valid[quick-{name}]"


PROMISES = {
    "A record whose append was acknowledged": ("simulation/test_cluster.py::test_a_world_ends_well", KILLED),
    "Reads.": ("simulation/test_cluster.py::test_a_world_ends_well", chaos("cuts")),
    "Order.": ("client/producer/test_sequencing.py::TestLossyPartition", chaos("cuts")),
    "Consumer groups.": ("simulation/test_members.py", "cluster/groups/test_group_consumer.py"),
    "Queues.": ("simulation/test_queues.py::test_the_same_holds_in_whole_clusters", chaos("queues")),
    "Errors.": ("simulation/test_outcomes.py::test_a_world_ends_well",),
    "Backups.": ("backup/cluster/test_restore_points.py",),
    "Restores.": ("backup/restore/test_restoring_metadata.py", "mirror/cluster/test_lineage.py"),
    "If one node of three": (LASTING,),
    "Health is never": (LASTING,),
    "processes are killed": (ROWS, KILLED),
    "all processes are killed": (ROWS, chaos("transactions")),
    "power fails": (ROWS, chaos("power")),
    "a node restarts": (ROWS,),
    "nodes or clients cannot reach": (ROWS, chaos("cuts")),
    "a process stalls": (ROWS, LOST_AND_PAUSED),
    "links of a node stay dead": (LASTING,),
    "a node loses a part of its packets": (HEALED,),
    "reads of some or all records hang": ("node/partitions/test_hung_reads.py", "storage/test_hung_reads.py"),
    "all disks are slow": (HEALED,),
    "a node's disk hangs": (LASTING,),
    "[a second process": ("cluster/replication/test_identities.py::test_a_twin_ends_and_is_reported",),
    "a disk is slow": (ROWS,),
    "a commit to disk fails": (ROWS, "storage/test_durability.py"),
    "a disk is full": (ROWS, "cluster/storage/test_full_disks.py"),
    "a disk is lost": (ROWS, LOST_AND_PAUSED),
    "blocks or whole segments": ("simulation/test_damage.py", "cluster/storage/test_damage.py"),
    "the wall clock jumps": (ROWS, "cluster/replication/test_clock_behind.py", "simulation/test_wrong_clocks.py"),
    "nodes are stopped cleanly": (ROWS, "cluster/replication/test_rolling_restart.py"),
    "a machine goes silent": ("simulation/test_silence.py::test_a_world_ends_well",),
    "nodes come back at": (ROWS, "simulation/test_frail_and_addresses.py::test_a_world_ends_well"),
    "meanwhile, replicas are moved": (ROWS, "cluster/membership/test_reassignment.py"),
    "a topic is deleted": (ROWS,),
    "members of a consumer group": ("simulation/test_members.py", "cluster/groups/test_group_consumer.py"),
    "workers of a queue": ("simulation/test_queues.py::test_the_same_holds_in_whole_clusters", chaos("queues")),
    "a client crashes": (ROWS,),
}

PARTS = {
    "metadata in Raft": ("raft/test_cluster.py::test_a_new_leader_takes_over_and_the_old_one_comes_back",),
    "logs in LMDB": ("storage/test_writer.py", "storage/test_crash.py"),
    "replication": (f"{KILLED}::test_kill_9_during_produce[leader]",),
    "chaos with Toxiproxy": ("chaos/test_scenarios.py::test_valid[quick-cuts]",),
    "simulated clusters": ("simulation/test_busy.py", "simulation/test_consensus.py::test_worlds[0]"),
    "gRPC clients": ("client/producer/test_producer.py", "client/consumer/test_consumer.py"),
    "command line": (
        "cli/test_commands.py::test_produce_and_consume_keep_keys_values_and_order",
        "cli/test_commands.py::test_alter_and_add_partitions",
        "cli/test_commands.py::test_cluster_and_brokers",
    ),
    "consumer groups": ("cluster/groups/test_group_consumer.py",),
    "at most once, at least once": ("cluster/groups/test_group_process.py",),
    "exactly once": (
        "cluster/transactions/test_client_transactions.py::test_partitions_show_a_transaction_together_or_not_at_all",
        "cluster/transactions/test_client_transactions.py::test_what_is_read_is_written_once_while_members_come_and_go",
    ),
    "retention": ("cluster/storage/test_dropping.py::test_retention_changes_on_a_live_topic_and_followers_follow",),
    "compaction": ("cluster/storage/test_compacted_replicas.py",),
    "schemas": ("cluster/topics/test_client_schemas.py",),
    "Kafka's protocol": (
        "kafka/clients/test_python_clients.py::test_what_one_writes_all_read[confluent]",
        "kafka/clients/test_python_clients.py::test_what_one_writes_all_read[aiokafka]",
        "kafka/clients/test_python_clients.py::test_what_one_writes_all_read[kafka-python]",
        "kafka/clients/test_python_clients.py::test_what_one_writes_all_read[penstock]",
        "kafka/listener/test_expected_codes.py",
    ),
    "queues": ("kafka/shares/test_confluent.py",),
    "mirrors": ("mirror/test_partition.py",),
    "access control": ("access/test_calls.py",),
    "backups, and data of releases": ("released/test_contents.py::test_the_backup_is_restored_whole[3dee5da]",),
}
