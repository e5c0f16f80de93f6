"""Tests of cli/tools."""
