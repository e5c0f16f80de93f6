"""A node whose cluster may have only a few groups, queues and subjects. These limits are no settings."""

import runpy

from penstock.protocol import limits

if __name__ == "__main__":
    limits.MAX_GROUPS = limits.MAX_QUEUES = limits.MAX_SCHEMA_SUBJECTS = 40
    runpy.run_module("penstock.node.main", run_name="__main__")
