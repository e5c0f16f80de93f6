"""Which tests `make test-quick`, `make test` and `make test-long` run. conftest.py applies it.

`make test` is a broad first proof. `make test-long` runs all other tests: those marked `long`, and those in LONG.
`make test-quick` is a part of `make test`.

An entry is a folder (with `/`), a file, a test, or one case of a test, below `tests/`.
"""

PARTS = {
    "metadata in Raft": ("raft/test_cluster.py::test_a_new_leader_takes_over_and_the_old_one_comes_back",),
    "logs in LMDB": ("storage/test_writer.py", "storage/test_crash.py"),
    "replication": ("cluster/replication/test_acknowledged_survives.py", "cluster/replication/test_lost_and_paused.py"),
    "chaos with Toxiproxy": ("chaos/test_scenarios.py::test_valid[quick-cuts]",),
    "simulated clusters": ("simulation/test_busy.py", "simulation/test_consensus.py::test_worlds[0]"),
    "gRPC clients": ("client/producer/test_producer.py", "client/consumer/test_consumer.py"),
    "command line": (
        "client/cli/test_commands.py::test_produce_and_consume_keep_keys_values_and_order",
        "client/cli/test_commands.py::test_alter_and_add_partitions",
        "client/cli/test_commands.py::test_cluster_and_brokers",
    ),
    "consumer groups": ("cluster/groups/test_group_consumer.py",),
    "at most once, at least once": ("cluster/groups/test_group_process.py",),
    "exactly once": (
        "cluster/transactions/test_client_transactions.py::test_partitions_show_a_transaction_together_or_not_at_all",
        "cluster/transactions/test_client_transactions.py::test_what_is_read_is_written_once_while_members_come_and_go",
    ),
    "retention": ("cluster/storage/test_dropping.py::test_retention_changes_on_a_live_topic_and_followers_follow",),
    "compaction": ("cluster/storage/test_compacted_replicas.py",),
    "schemas": ("cluster/topics/test_client_schemas.py", "schemas/test_registry.py"),
    "Kafka's protocol": (
        "kafka/clients/test_python_clients.py::test_what_one_writes_all_read[confluent]",
        "kafka/clients/test_python_clients.py::test_what_one_writes_all_read[aiokafka]",
        "kafka/clients/test_python_clients.py::test_what_one_writes_all_read[kafka-python]",
        "kafka/clients/test_python_clients.py::test_what_one_writes_all_read[penstock]",
        "kafka/clients/test_transactions.py::test_aiokafka_commits_transactions",
        "kafka/groups/test_members.py::test_commits_are_the_same_for_clients_of_both_kinds",
        "kafka/shares/test_confluent.py",
    ),
    "access control": ("access/test_calls.py", "cluster/network/test_tls.py::test_all_kinds_of_clients"),
    "backups, and data of releases": ("released/test_contents.py::test_the_backup_is_restored_whole[3dee5da]",),
}
"""What proves each part of Penstock in `make test`. These run there even if they are marked or in LONG."""

LONG = (
    # Real nodes and other programs: PARTS has some of each kind.
    "access/",
    "benchmarks/",
    "chaos/test_cli.py",
    "chaos/test_clock.py",
    "chaos/test_disks.py",
    "chaos/test_external.py",
    "chaos/test_link_faults.py",
    "chaos/test_membership_faults.py",
    "chaos/test_process_faults.py",
    "chaos/test_report.py",
    "chaos/test_shims.py",
    "chaos/test_toxiproxy.py",
    "chaos/workload/",
    "client/bench/test_producer_pool.py",
    "client/cli/tools/test_bench.py",
    "client/cli/test_commands.py",
    "client/cli/nodes/test_compact_store.py",
    "client/cli/tools/test_debug.py",
    "client/cli/tools/test_dev.py",
    "client/cli/test_nouns.py",
    "client/cli/test_tls.py",
    "client/cli/topics/test_trim.py",
    "client/local/test_cluster.py",
    "client/mirror/kafka/test_failures.py",
    "client/mirror/kafka/test_refusals.py",
    "client/mirror/kafka/test_source.py",
    "client/tables/test_command.py",
    "client/tables/test_lake.py",
    "client/tables/test_reading.py",
    "client/test_forks.py",
    "cluster/",
    "console/",
    "deploy/",
    "floods/",
    "kafka/",
    "node/network/tls/test_checks.py",
    "node/network/tls/test_peers.py",
    "node/parts/test_store_compaction.py",
    "node/schemas/test_checker.py",
    "node/schemas/test_rest_codes.py",
    "node/test_main.py",
    "quotas/test_calls.py",
    "quotas/test_kafkas_clients.py",
    "raft/test_cluster.py",
    "raft/test_namesakes.py",
    "testing/test_broker.py",
    # They wait for real timeouts.
    "client/network/test_refused.py",
    "client/producer/test_closing.py",
    "client/security/test_refused_users.py",
    "node/network/loop_grpc/test_contract.py",
    "node/network/loop_grpc/test_server.py",
    "simulation/kernel/test_rpc_contract.py",
    # Many worlds, mutants, random or large inputs.
    "chaos/checker/test_liveness.py",
    "chaos/checker/test_random.py",
    "chaos/test_nemesis.py",
    "chaos/test_plan.py",
    "client/backup/test_formats.py",
    "client/consumer/test_fetched.py",
    "client/keys/test_counting.py",
    "client/producer/test_sequencing.py::TestLossyPartition",
    "fuzz/",
    "node/cluster/test_link_prober.py",
    "node/coordinators/group/membership/test_world.py",
    "node/coordinators/group/offsets/test_staging_world.py",
    "node/coordinators/group/client_assigned/test_world.py",
    "node/listeners/kafka/groups/test_model848.py",
    "node/listeners/kafka/groups/test_remaking.py",
    "node/listeners/kafka/groups/test_world.py",
    "node/listeners/kafka/test_messages.py",
    "node/partitions/repair/test_copier.py::test_a_mutant_of_rule_74_brings_a_deleted_key_back",
    "node/partitions/repair/test_copier.py::test_no_deleted_key_comes_back_and_no_other_is_lost",
    "node/partitions/repair/test_sources.py",
    "node/partitions/replication/test_full.py",
    "node/partitions/replication/test_moving.py",
    "node/partitions/replication/test_reassigning.py",
    "node/partitions/replication/test_world.py",
    "node/partitions/test_world.py",
    "node/schemas/json/test_validity.py",
    "node/schemas/protobuf/test_compatible_data.py",
    "node/schemas/test_guards.py",
    "node/services/test_refused_requests.py",
    "protocol/test_headers.py",
    "protocol/test_kafka_batch.py",
    "protocol/test_messages.py",
    "protocol/test_record_set.py",
    "raft/metadata/test_recreation.py",
    "raft/metadata/test_state_properties.py",
    "raft/test_journal_damage.py",
    "raft/test_journal_full.py",
    "raft/test_machine_mutants.py",
    "simulation/cluster/test_clients.py",
    "simulation/store/",
    "simulation/test_cluster.py",
    "simulation/test_consensus.py",
    "simulation/test_copying.py",
    "simulation/test_damage.py",
    "simulation/test_finished_records.py",
    "simulation/test_followers.py",
    "simulation/test_frail_and_addresses.py",
    "simulation/test_members.py",
    "simulation/test_mirror.py",
    "simulation/test_regressions.py",
    "simulation/test_runner.py",
    "simulation/test_threads.py",
    "simulation/test_tiering.py",
    "simulation/test_transactions.py",
    "storage/test_compactor.py",
    "storage/test_copying.py",
    "storage/test_damage.py",
    "storage/test_durability.py",
    "storage/test_errors.py",
    "storage/test_garbage.py",
    "storage/test_layout.py",
    "storage/test_disk_space_state.py",
    "storage/test_times.py",
    "storage/test_usual_appends.py",
)
"""Left to `make test-long`, although not marked: each is quick enough for whoever names its file."""

SEARCHES = (
    "chaos/test_mutants.py",
    "simulation/cluster/test_client_mutants.py",
    "simulation/test_copying.py::test_a_deliberate_bug_is_caught",
    "simulation/test_frail_and_addresses.py::test_a_deliberate_bug_is_caught",
    "simulation/test_outcomes.py::test_a_deliberate_bug_is_caught",
    "simulation/test_publishing.py::test_a_deliberate_bug_is_found",
    "simulation/test_queues.py::test_a_deliberate_bug_is_caught",
    "simulation/test_runner.py",
    "simulation/test_tiering.py::test_a_deliberate_bug_is_caught",
    "simulation/test_transactions.py::test_every_mutant_is_caught",
)
"""Long tests of the tests: they run many worlds to find deliberate bugs, or try the runner of worlds. `--no-searches`
leaves them out, as continuous integration does."""

QUICK = (
    "client/consumer/test_consumer.py",
    "client/consumer/test_deduplication.py",
    "client/producer/test_accumulator.py",
    "client/test_cores.py",
    "cluster/replication/test_acknowledged_survives.py",
    "cluster/storage/test_compacted_replicas.py",
    "cluster/groups/test_group_process.py::test_an_example_of_the_guide_runs",
    "node/cluster/controller/test_core.py",
    "node/coordinators/group/membership/test_core.py",
    "node/coordinators/transaction/test_coordinator.py",
    "node/listeners/kafka/test_expected_codes.py",
    "node/partitions/replication/test_cluster.py",
    "node/schemas/test_registrar.py",
    "node/services/records/test_publish.py",
    "protocol/test_compression.py",
    "raft/metadata/test_state_rules.py",
    "raft/test_failover.py",
    "released/test_offered.py",
    "storage/test_transactions.py",
    "storage/test_writer.py",
    "traces/",
)
"""`make test-quick`: the core of each layer, and real nodes that are killed."""

COMPUTING = (
    "fuzz/",
    "node/coordinators/",
    "node/listeners/kafka/groups/",
    "node/listeners/kafka/test_messages.py",
    "node/partitions/",
    "protocol/test_headers.py",
    "protocol/test_messages.py",
    "raft/metadata/",
    "raft/test_machine_mutants.py",
    "simulation/cluster/",
    "simulation/store/",
    "simulation/test_cluster.py",
    "simulation/test_consensus.py",
    "simulation/test_copying.py",
    "simulation/test_damage.py",
    "simulation/test_finished_records.py",
    "simulation/test_frail_and_addresses.py",
    "simulation/test_lasting.py",
    "simulation/test_outcomes.py",
    "simulation/test_publishing.py",
    "simulation/test_python_twins.py",
    "simulation/test_members.py",
    "simulation/test_mirror.py",
    "simulation/test_queues.py",
    "simulation/test_regressions.py",
    "simulation/test_tiering.py",
    "simulation/test_transactions.py",
    "simulation/test_voters.py",
    "storage/test_model.py",
)
"""Long tests that only compute, and share no expensive fixture: they get the time that the others leave."""

FIRST = (
    "chaos/test_scenarios.py",
    "chaos/test_disk_faults.py",
    "chaos/test_mutants.py",
    "cluster/storage/test_compaction.py",
    "cluster/operations/test_documented_commands.py",
    "floods/test_grpc.py",
    "simulation/test_runner.py",
    "storage/test_copying.py",
    "storage/test_damage.py",
    "suites/second_site/test_suite.py",
)
"""Files that take longest. They begin first, so that no process of a run is left alone with one at the end."""
SECOND = ("benchmarks/", "chaos/", "client/cli/", "cluster/", "console/", "deploy/", "floods/", "kafka/", "released/")
"""Folders whose files take longer than others: they start nodes and programs."""

PROOFS = tuple(entry for entries in PARTS.values() for entry in entries)


def is_in(name: str, entries: tuple[str, ...]) -> bool:
    """Say whether a file or a test is one of the entries, or within one."""
    return any(
        name == entry or name.startswith(entry if entry.endswith("/") else (f"{entry}::", f"{entry}["))
        for entry in entries
        if name.startswith(entry)
    )


def is_long(test: str, *, is_marked: bool) -> bool:
    """Say whether `make test-long` runs a test. If not, `make test` does. PARTS overrides a mark only by name."""
    if is_in(test, PROOFS):
        return is_marked and is_in(test.partition("::")[0], PROOFS)
    return is_marked or is_in(test, LONG)


def is_needed(file: str, *, quick: bool) -> bool:
    """Say whether `make test` or `make test-quick` may run a test of this file. Others are not even imported."""
    return _touches(file, QUICK) if quick else _touches(file, PROOFS) or not is_in(file, LONG)


def _touches(file: str, entries: tuple[str, ...]) -> bool:
    return is_in(file, tuple(entry.partition("::")[0] for entry in entries))


def turn(file: str) -> int:
    """Return when a file begins. Files with the same turn keep their order."""
    return 0 if is_in(file, FIRST) else 1 if is_in(file, SECOND) else 3 if is_in(file, COMPUTING) else 2
