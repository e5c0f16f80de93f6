"""Tests of cli/nodes."""
