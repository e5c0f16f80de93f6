"""The remedies of troubleshooting.md and disasters.md, each typed on real nodes in the state that it is for."""
