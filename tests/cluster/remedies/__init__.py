"""The remedies of docs/troubleshooting.md and docs/operations/disasters.md, typed on real nodes in their states."""
