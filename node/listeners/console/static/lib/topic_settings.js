// Generated from proto/penstock/protocol/topic_settings.py by `make proto`. Do not edit.

export const TOPIC_SETTINGS = [
  {"field": "cleanup_policy", "name": "cleanup_policy", "type": "CHOICE", "choices": {"CLEANUP_POLICY_DELETE": "delete", "CLEANUP_POLICY_COMPACT": "compact", "CLEANUP_POLICY_COMPACT_AND_DELETE": "compact,delete", "CLEANUP_POLICY_NONE": "none"}, "summary": "What happens to old records: the oldest are deleted, or the latest of each key are kept, or both."},
  {"field": "retention_time", "name": "retention_ms", "type": "DURATION", "unlimited": "for ever", "summary": "Older records may be deleted."},
  {"field": "retention_bytes", "name": "retention_bytes", "type": "BYTE_LIMIT", "summary": "Of each partition. The oldest records are deleted when there are more bytes. 0: unlimited."},
  {"field": "finished_retention_time", "name": "finished_retention_ms", "type": "DURATION", "unlimited": "for ever", "summary": "Older records are deleted once every queue has finished them."},
  {"field": "remote_storage", "name": "remote_storage", "type": "BOOLEAN", "summary": "Old records may be kept in the location of the backups alone."},
  {"field": "local_retention_time", "name": "local_retention_ms", "type": "DURATION", "unlimited": "for ever", "summary": "Older records leave the disks once a backup has them."},
  {"field": "local_retention_bytes", "name": "local_retention_bytes", "type": "BYTE_LIMIT", "summary": "Of each partition. What is more leaves the disks once a backup has it. 0: unlimited."},
  {"field": "min_insync_replicas", "name": "min_insync_replicas", "type": "REPLICA_COUNT", "summary": "So many copies must be in sync for a write."},
  {"field": "max_batch_bytes", "name": "max_batch_bytes", "type": "INTEGER", "summary": "Largest batch of records."},
  {"field": "timestamp_type", "name": "timestamp_type", "type": "CHOICE", "choices": {"TIMESTAMP_TYPE_CREATE": "create", "TIMESTAMP_TYPE_APPEND": "append"}, "summary": "Whose clock a record's time is by: the producer's, or the leader's."},
  {"field": "timestamp_before_max", "name": "timestamp_before_max_ms", "type": "DURATION", "unlimited": "any", "summary": "Records with older times are refused."},
  {"field": "timestamp_after_max", "name": "timestamp_after_max_ms", "type": "DURATION", "summary": "Records with times further in the future are refused."},
  {"field": "delete_retention_time", "name": "delete_retention_ms", "type": "DURATION", "summary": "How long a compacted topic shows that a key was deleted."},
  {"field": "min_compaction_lag", "name": "min_compaction_lag_ms", "type": "DURATION", "summary": "Younger records are not compacted."},
  {"field": "max_compaction_lag", "name": "max_compaction_lag_ms", "type": "DURATION", "unlimited": "any", "summary": "Older records are compacted in any case."},
  {"field": "min_dirty_ratio", "name": "min_dirty_ratio", "type": "RATIO", "summary": "Share of a log that is new before it is compacted, from 0 to 1."},
  {"field": "key_schema_validation", "name": "key_schema_validation", "type": "BOOLEAN", "summary": "Keys must have a schema of the topic."},
  {"field": "value_schema_validation", "name": "value_schema_validation", "type": "BOOLEAN", "summary": "Values must have a schema of the topic."},
  {"field": "unclean_leader_election", "name": "unclean_leader_election", "type": "BOOLEAN", "summary": "A copy that may lack records may lead if no other is left."},
];
