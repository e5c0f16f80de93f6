"""Tests of client/cli/common."""
