"""Tests of cli/copying."""
