"""The hand-written half of the protocol: batch codec, compression, key hashing, error reasons, limits.

Pure functions on bytes. Client and server share them, so that both follow docs/protocol.md. They also share
`text_files`, the reader of the files that people write.
"""
