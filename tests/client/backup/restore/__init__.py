"""Tests of backup/restore."""
