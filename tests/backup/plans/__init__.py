"""Tests of backup/plans."""
