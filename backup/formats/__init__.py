"""What a location's objects contain: manifests, segments, catalogs and indexes. Pure."""
