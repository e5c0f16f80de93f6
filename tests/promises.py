"""For each promise of docs/guarantee.md, tests that continuous integration runs. The entries are as in tests.tiers.

A key is the beginning of a promise in bold type, or of a row of the table of faults. test_tiers.py fails if a promise
has no key here, or if one of its entries has left continuous integration.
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
    "Backups.": ("cluster/backups/test_restore_points.py",),
    "Restores.": ("client/backup/restore/test_restoring_metadata.py", "cluster/mirrors/test_lineage.py"),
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
