"""The application's own SQLAlchemy, as handlers, `once` and senders of tasks all need it.

binding        gives a session a connection of ours instead of its engine's
binds          which engine a session writes through, and where an engine leads
after_commit   makes a session's `after_commit` listeners wait for the real COMMIT
watch          sees the statements of all engines
closing        sees the end of all sessions
writes         whether a statement writes (no I/O)
"""
