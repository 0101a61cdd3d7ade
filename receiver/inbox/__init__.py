"""The inbox and the view: store an event in both tables, in one transaction.

queue                       forms groups of events, and repeats their transactions
decision                    no I/O: what becomes of an event after a try
health                      whether the database works, and which COMMITs got no answer
store, calls                the transaction, and the calls of the handler in it
outcome, record             no I/O: the possible outcomes, and the rows of an event
schema, statements          the two tables and the SQL of the transaction
event_sql, view_sql         all other SQL of each table, which `access` runs

Nothing here knows the SDK.
"""
