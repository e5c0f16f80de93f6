"""Tests that cannot run everywhere, by the reason. selection.py skips them there. Entries are as in `tests.entries`.

A test may also say so by itself, with `skipif`.
"""

import sys

from tests.entries import is_in

LINUX = {
    "it reads /proc": (
        "benchmarks/",
        "chaos/test_cli.py",
        "client/local/test_cluster.py::test_data_may_be_elsewhere_and_the_server_run_by_another_program",
        "cluster/operations/test_metrics.py::test_every_metric_is_documented_and_every_documented_one_is_there",
        "cluster/operations/test_metrics.py::test_they_count_what_clients_do",
        "cluster/topics/test_subscribe.py::test_readers_that_stand_still_take_little_memory",
        "deploy/test_alerts.py",
        "floods/",
        "storage/test_compactor.py::test_one_process_plans_for_many_logs_until_it_is_closed",
        "storage/test_compactor.py::test_who_stops_listening_leaves_no_process",
        "storage/test_segment_files.py::test_blocks_are_read_by_number_and_no_file_stays_open",
        "storage/test_segment_files.py::test_a_lack_of_descriptors_is_neither_damage_nor_a_loss",
        "storage/test_segment_files.py::test_a_start_without_enough_descriptors_is_no_damage",
    ),
    "it waits for a process without reaping it": (
        "client/local/test_cluster.py::test_a_process_that_ended_is_gone_though_nobody_waited_for_it",
    ),
    "it uses loopback addresses besides 127.0.0.1": (
        "access/test_several_nodes.py",
        "deploy/test_platforms.py::test_a_node_that_listens_on_one_address_is_healthy",
        "node/network/test_proxy.py::test_the_server_can_tell_where_a_client_really_is",
    ),
    "it uses LD_PRELOAD": (
        "chaos/test_shims.py",
        "storage/test_durability.py::test_only_the_syncs_of_the_journal_depend_on_the_level",
        "storage/test_durability.py::test_a_failed_sync_of_any_file_ends_the_process_and_loses_nothing",
    ),
    "it looks into the page cache": (
        "storage/test_checkpoints.py::test_blocks_that_nobody_reads_leave_the_page_cache",
    ),
    "it counts blocks that are allocated in advance, or pages of 4 KiB": (
        "raft/test_journal.py::test_room_is_reserved_on_the_file_system",
        "raft/test_journal_damage.py::test_only_reserve_was_cut_off_and_is_allocated_again",
        "storage/test_copying.py::test_the_statistics_are_those_of_all_files_and_segments_are_rewritten_before_they_are_due",
        "storage/test_errors.py::test_the_file_stays_ahead_of_its_pages",
        "storage/test_disk_space.py::test_the_limit_holds_when_the_state_store_has_many_free_pages",
        "storage/test_disk_space.py::test_reserve_is_left_to_the_file_system",
        "storage/test_disk_space_state.py::test_a_group_that_is_too_large_for_the_room_goes_in_parts",
    ),
    "it makes holes in a file": (
        "storage/test_conversion.py::test_free_pages_go_back_also_if_their_list_is_a_tree_with_branches",
        "storage/test_conversion.py::test_the_disk_needs_room_for_only_one_portion",
        "storage/test_conversion.py::test_a_damaged_list_of_free_pages_costs_no_batch",
        "storage/test_conversion.py::test_a_damaged_pointer_makes_no_hole_of_a_leaf_that_is_needed",
    ),
}


def why_not_here(test: str) -> str | None:
    """Return why a test cannot run on this system. None: it can."""
    if sys.platform == "linux":
        return None
    return next((f"needs Linux: {why}" for why, entries in LINUX.items() if is_in(test, entries)), None)
