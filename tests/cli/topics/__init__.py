"""Tests of cli/topics."""
