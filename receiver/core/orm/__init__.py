"""The application's own SQLAlchemy sessions, as handlers, `once` and senders of tasks all need them.

binding   gives a session a connection of ours instead of its engine's
binds     which engine a session writes through, and where an engine leads
"""
