"""Tests of client/cli/tools."""
