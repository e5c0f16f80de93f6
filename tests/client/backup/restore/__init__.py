"""Tests of client/backup/restore."""
