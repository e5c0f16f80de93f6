"""Tests of client/cli/topics."""
