"""The tier of each test: `make test`, `make test-long` or `make test-nightly`. tests/selection.py applies it.

`make test` is a broad first proof, and `make test-quick` a part of it. `make test-long` runs the tests that are marked
`long` or in LONG. Continuous integration runs both. `make test-nightly` runs those marked `nightly` or in NIGHTLY.

An entry is a folder (with `/`), a file, a test, or one case of a test, below `tests/`.
"""

from collections.abc import Collection

TIERS = ("first", "long", "nightly")

KILLED_LEADER = "cluster/replication/test_acknowledged_survives.py::test_kill_9_during_produce[leader]"
PARTS = {
    "metadata in Raft": ("raft/test_cluster.py::test_a_new_leader_takes_over_and_the_old_one_comes_back",),
    "logs in LMDB": ("storage/test_writer.py", "storage/test_crash.py"),
    "replication": (KILLED_LEADER,),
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
    "schemas": ("cluster/topics/test_client_schemas.py",),
    "Kafka's protocol": (
        "kafka/clients/test_python_clients.py::test_what_one_writes_all_read[confluent]",
        "kafka/clients/test_python_clients.py::test_what_one_writes_all_read[aiokafka]",
        "kafka/clients/test_python_clients.py::test_what_one_writes_all_read[kafka-python]",
        "kafka/clients/test_python_clients.py::test_what_one_writes_all_read[penstock]",
    ),
    "queues": ("kafka/shares/test_confluent.py",),
    "mirrors": ("client/mirror/test_partition.py",),
    "access control": ("access/test_calls.py",),
    "backups, and what releases offered": (
        "released/test_contents.py::test_the_backup_is_restored_whole[3dee5da]",
        "released/test_offered.py",
    ),
}
"""What proves each part of Penstock in `make test`. These run there even if they are marked or in LONG."""

LONG = (
    # Real nodes and other programs: PARTS has some of each kind.
    "access/",
    "benchmarks/",
    "client/local/test_cluster.py",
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
    "client/producer/test_closing.py",
    "client/security/test_refused_users.py",
    "node/network/loop_grpc/test_contract.py",
    "node/network/loop_grpc/test_server.py",
    "simulation/kernel/test_rpc_contract.py",
    # Many worlds, mutants, random or large inputs.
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
    "node/partitions/replication/test_full.py",
    "node/partitions/replication/test_moving.py",
    "node/partitions/replication/test_reassigning.py",
    "node/partitions/replication/test_world.py",
    "node/partitions/test_world.py",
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
    # Quick one by one, but too many for the four minutes of `make test`.
    "chaos/",
    "client/admin/test_balance_plans.py",
    "client/backup/test_s3_faults.py",
    "client/bench/",
    "client/cli/",
    "client/mirror/",
    "client/network/",
    "client/schemas/test_avro.py",
    "client/test_exits.py",
    "client/test_hosts.py",
    "client/test_log_handlers.py",
    "client/test_start.py",
    "docs/",
    "node/cluster/test_links.py",
    "node/cluster/test_machines.py",
    "node/partitions/repair/",
    "node/partitions/tier/",
    "node/recovery/",
    "node/schemas/avro/",
    "node/schemas/json/",
    "node/schemas/protobuf/",
    "released/",
    "schemas/",
    "simulation/test_queue_operations.py",
    "simulation/test_queues.py",
    "simulation/test_store.py",
    "storage/test_checkpoints.py",
    "storage/test_model.py",
    "suites/",
    "systems/",
    "test_mutation.py",
)
"""Left to `make test-long`, although not marked: each is quick enough for whoever names its file."""

NIGHTLY = (
    # They test the chaos suite and the benchmarks, not the product. Continuous integration has their cores.
    "benchmarks/test_aging.py",
    "benchmarks/test_dropping.py",
    "benchmarks/test_go_harness.py",
    "benchmarks/test_metadata_steps.py",
    "benchmarks/test_mirror.py",
    "benchmarks/test_peer_jetstream.py",
    "benchmarks/test_peer_kafka.py",
    "benchmarks/test_programs.py",
    "benchmarks/test_queues.py",
    "benchmarks/test_soak.py",
    "benchmarks/test_suite.py",
    "chaos/test_cli.py::test_a_history_that_lost_a_record_is_invalid",
    "chaos/test_cli.py::test_a_run_and_what_it_leaves",
    "chaos/test_cli.py::test_an_interrupt_ends_everything_that_was_begun",
    "chaos/test_cli.py::test_somebody_elses_cluster",
    "chaos/test_disk_faults.py",
    "chaos/test_link_faults.py",
    "chaos/test_membership_faults.py",
    "chaos/test_mutants.py",
    "chaos/test_narrow_links.py",
    "chaos/test_nemesis.py::test_real_nodes_run_when_a_cancelled_run_has_ended",
    "chaos/test_process_faults.py",
    "chaos/workload/test_crews.py",
    "chaos/workload/test_dropping.py",
    "chaos/workload/test_observers.py",
    "chaos/workload/test_reading.py",
    "chaos/workload/test_transactions.py",
    "chaos/workload/test_workload.py",
    "model/",
    "suites/second_site/test_suite.py",
    # Scenarios whose faults other tests play on real nodes too.
    "chaos/test_scenarios.py::test_valid[quick-addresses]",
    "chaos/test_scenarios.py::test_valid[quick-changes]",
    "chaos/test_scenarios.py::test_valid[quick-clocks]",
    "chaos/test_scenarios.py::test_valid[quick-control]",
    "chaos/test_scenarios.py::test_valid[quick-damage]",
    "chaos/test_scenarios.py::test_valid[quick-disks]",
    "chaos/test_scenarios.py::test_valid[quick-dropping]",
    "chaos/test_scenarios.py::test_valid[quick-kills]",
    "chaos/test_scenarios.py::test_valid[quick-links]",
    "chaos/test_scenarios.py::test_valid[quick-membership]",
    "chaos/test_scenarios.py::test_valid[quick-pauses]",
    "chaos/test_scenarios.py::test_valid[quick-restarts]",
    "chaos/test_scenarios.py::test_valid[quick-silence]",
    # Programs in other languages, which are fetched and built first.
    "deploy/test_example_clients.py",
    "kafka/access/test_java.py",
    "kafka/access/test_other_languages.py",
    "kafka/access/test_tls.py::test_java",
    "kafka/access/test_tools.py",
    "kafka/clients/test_java_groups.py",
    "kafka/clients/test_java_programs.py",
    "kafka/clients/test_java_streams.py",
    "kafka/clients/test_other_languages.py",
    "kafka/clients/test_java.py::test_partitions_are_moved_as_in_kafka",
    "kafka/clients/test_java.py::test_quotas_are_set_as_in_kafka",
    "kafka/clients/test_java.py::test_tools_describe_and_change_topics",
    "kafka/clients/test_java.py::test_transactions_are_listed_as_in_kafka",
    # Long stories on real nodes. Shorter tests in continuous integration reach nearly all their lines.
    "cluster/membership/test_changes_under_load.py",
    "cluster/membership/test_moved_nodes.py",
    "cluster/membership/test_observer.py",
    "cluster/network/test_strangers.py::test_a_node_of_a_lost_cluster_does_not_get_into_the_one_that_was_made_anew",
    "cluster/network/test_tls.py::test_certificates_are_renewed_and_a_node_is_killed_under_load",
    "cluster/network/test_tls_change.py",
    "cluster/queues/test_queue_bad_day.py",
    "cluster/queues/test_queue_monitoring.py::test_a_write_that_loses_its_replicas_on_the_way_is_refused_like_a_later_one",
    "cluster/storage/test_compaction.py",
    "console/test_queue_pages.py",
    "deploy/test_container.py::test_containers_restart_one_after_the_other_when_the_others_can_carry_on",
    "deploy/test_demo.py::test_an_interrupted_demo_leaves_nothing",
    "deploy/test_example.py::test_an_interrupted_example_leaves_nothing",
    "deploy/test_stable_abi.py::test_what_the_newest_python_builds_runs_on_the_oldest_and_the_other_way",
    # The larger or further cases of tests whose other cases stay.
    "cluster/storage/test_full_disks.py::test_all_disks_full_refuse_writes_and_serve_reads[ext4]",
    "cluster/storage/test_full_disks.py::test_one_full_disk_costs_a_replica_and_nothing_else[tmpfs]",
    "cluster/storage/test_full_disks.py::test_retention_alone_brings_writing_back[tmpfs]",
    "floods/test_grpc.py::test_callers_with_a_token",
    "floods/test_grpc.py::test_callers_with_a_token_whose_floods_peak_early",
    "node/coordinators/queue/test_state.py::test_rule_55_one_stuck_job_keeps_one_entry_and_a_short_log[1000000-4194304]",
    "node/listeners/kafka/groups/test_model848.py::test_rule_46_no_partition_has_two_owners_or_waits_without_bound[2-1-Java]",
    "node/listeners/kafka/groups/test_model848.py::test_rule_46_no_partition_has_two_owners_or_waits_without_bound[2-1-Librdkafka]",
    "raft/metadata/test_state_properties.py::test_so_it_is_in_many_schedules",
    "released/test_programs.py::test_the_programs_are_right_about_their_releases",
    "released/test_upgrade.py::test_no_application_notices_an_upgrade_and_every_record_stays_in_its_place[3dee5da]",
    "released/test_upgrade.py::test_no_application_notices_an_upgrade_and_every_record_stays_in_its_place[ae17428]",
    "storage/test_model.py::test_store_is_what_the_model_says[200]",
)
"""Left to `make test-nightly`, although not marked."""

QUICK = (
    "client/consumer/test_consumer.py",
    "client/consumer/test_deduplication.py",
    "client/producer/test_accumulator.py",
    "client/test_cores.py",
    KILLED_LEADER,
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
    "simulation/test_guarantee.py",
    "simulation/test_lasting.py",
    "simulation/test_outcomes.py",
    "simulation/test_publishing.py",
    "simulation/test_python_twins.py",
    "simulation/test_members.py",
    "simulation/test_mirror.py",
    "simulation/test_queues.py",
    "simulation/test_regressions.py",
    "simulation/test_tiering.py",
    "simulation/test_tolerances.py",
    "simulation/test_transactions.py",
    "simulation/test_voters.py",
    "storage/test_model.py",
)
"""Long tests that only compute, and share no expensive fixture: they get the time that the others leave."""

PROOFS = tuple(entry for entries in PARTS.values() for entry in entries)


def is_in(name: str, entries: tuple[str, ...]) -> bool:
    """Say whether a file or a test is one of the entries, or within one."""
    return any(
        name == entry or name.startswith(entry if entry.endswith("/") else (f"{entry}::", f"{entry}["))
        for entry in entries
        if name.startswith(entry)
    )


def tier_of(test: str, marks: Collection[str]) -> str:
    """Return the tier of a test with these marks. PARTS overrides the mark `long` only if it names the test itself."""
    if "nightly" in marks or is_in(test, NIGHTLY):
        return "nightly"
    if is_in(test, PROOFS):
        return "long" if "long" in marks and is_in(test.partition("::")[0], PROOFS) else "first"
    return "long" if "long" in marks or is_in(test, LONG) else "first"


def is_needed(file: str, *, quick: bool) -> bool:
    """Say whether `make test` or `make test-quick` may run a test of this file. Others are not even imported."""
    return _touches(file, QUICK) if quick else _touches(file, PROOFS) or not is_in(file, LONG)


def _touches(file: str, entries: tuple[str, ...]) -> bool:
    return is_in(file, tuple(entry.partition("::")[0] for entry in entries))
