"""Tests of cli/groups."""
