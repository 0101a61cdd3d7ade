"""The SQL of senders and of the relay. `receiver.core.records.outbox` has the rows' states and transitions.

inserts            a sender's INSERT as text
sqlalchemy_insert  the same INSERT for SQLAlchemy
claims             the relay's transactions
unsent             rows with details from their requests
progress, counts   the queries of senders: how far a task has come, and how many wait
revocations        the tasks that an application has cancelled
bodies/            the messages that are too large for the outbox
testing            the SQL for the tests of applications
"""
