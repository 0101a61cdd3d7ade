"""The table `receiver_outbox`.

errors   what MySQL's errors mean for the INSERT of a task
"""
