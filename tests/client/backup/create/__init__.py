"""Tests of client/backup/create."""
