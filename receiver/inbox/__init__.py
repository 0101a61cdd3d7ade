"""Stores each result event from Orbit exactly once in the application's database.

One transaction writes two tables and calls the user's handler. The inbox has a row for each event, whose key detects a
duplicate. The view has a row for each task, with its latest state. A group is a batch of events in one transaction.

store             the transaction, and what a duplicate key (error 1062) means in it
statements        its SQL
calls             the calls of the handler in it
queue             forms groups of events, and repeats their transactions, also after an unconfirmed COMMIT
sizing            no I/O: how many events share a transaction
decision          no I/O: what becomes of an event after a try
health            whether the database works, and which COMMITs got no answer
outcome, record   no I/O: the possible outcomes, and the rows of an event
attempts          for a function with its own rules for retries: its attempt, and how it retries or gives up
cause             no I/O: the format in which Orbit keeps why an event has failed

Nothing here imports Orbit's SDK.
"""
