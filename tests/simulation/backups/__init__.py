"""Real backups as a part of a whole-system world. They save and prune all the time, and each one is audited.

A backup is killed or frozen at any of its requests, and a second one runs beside it. For some hosts or for all, the
location hangs, fails, is slow, garbles a read, or confirms a write of which it has kept half.
"""
