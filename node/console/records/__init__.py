"""The console's records: searching, following, saving and publishing them.

The node reads batches and checks rights. All that looks into them runs in a process of its own (`worker`), with the
code of `penstock consume --decode` and `penstock produce --encode`.
"""
