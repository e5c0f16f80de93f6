"""The logs and disks of real nodes: retention, compaction, damage and full disks."""
