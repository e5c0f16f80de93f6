"""Consumer groups on real nodes: the service, consumers, process() and commands."""
