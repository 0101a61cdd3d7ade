"""The inbox and the view: store an event in both tables, in one transaction.

outcome, record, policy     no I/O: the possible outcomes, the rows of an event, what to do after a failure
schema, statements          the two tables and the SQL of the transaction
event_sql, view_sql         all other SQL of each table, which `access` runs
store                       the transaction
settle                      repeats it until the outcome of an event is known

The receiver's commands import it. Only `settle` may use the SDK.
"""
