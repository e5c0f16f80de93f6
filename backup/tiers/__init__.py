"""Writes catalogs and indexes, by which nodes read old records from a location."""
