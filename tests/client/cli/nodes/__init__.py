"""Tests of client/cli/nodes."""
