"""The inbox and the view: store an event in both tables, in one transaction.

store             the transaction, and what error 1062 means in it
statements        its SQL
calls             the calls of the handler in it
queue             forms groups of events, and repeats their transactions, also after an unconfirmed COMMIT
decision          no I/O: what becomes of an event after a try
health            whether the database works, and which COMMITs got no answer
outcome, record   no I/O: the possible outcomes, and the rows of an event
attempts          for a function with its own rules for retries: its attempt, and its answers
cause             no I/O: the format in which Orbit keeps why an event has failed

Nothing here knows the SDK.
"""
