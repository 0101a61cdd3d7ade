"""The table `receiver_outbox`.

states   the states and encodings
transitions   the statements that write
inserts, core   the INSERT of senders
progress, counts   their queries
errors   what MySQL's errors mean for the INSERT of a task
"""
