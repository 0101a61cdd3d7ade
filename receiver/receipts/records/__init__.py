"""The SQL of `receiver_receipts` and `receiver_messages`.

receipts        the calls of `once` that have committed
histories       which receipts belong to which tasks, for retention and the dashboard
messages        the messages that `first_time` has seen
message_search  how those are found by their key
old_messages    how those are counted and deleted
"""
