"""Tests of client/backup/plans."""
