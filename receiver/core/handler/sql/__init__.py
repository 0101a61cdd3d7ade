"""A DB-API driver on the transaction that stores a result event. All of a handler's SQL leaves for MySQL here.

statements         runs what `execute`, `execute_later` and `fetch` are given
plain_text         runs or queues the usual statement without a SQLAlchemy connection
dbapi              the connection of one call, which SQLAlchemy and Django use
cursor             that connection's cursor, which fills in parameters
pipeline           sends the statements of all calls in a transaction, joined where they can share a round trip
queued             traces the error of a queued statement back to its call of `execute_later`
errors             the exception that a failed statement raises

Before a statement is sent:

guard              which statements may be sent
targets            finds the table that a statement writes to
values             how values are written into a statement
multirow           joins a list of parameters into multi-row INSERTs
defaults           completes dicts with different keys, so that they can be joined too
timestamps         converts the datetimes that go into TIMESTAMP columns
column_types       looks those columns up
"""
