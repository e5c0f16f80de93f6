"""The health of the cluster, as GetHealth reports it: from the metadata, and from what each node knows of itself."""
