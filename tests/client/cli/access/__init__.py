"""Tests of client/cli/access."""
