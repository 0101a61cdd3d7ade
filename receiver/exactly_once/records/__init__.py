"""The SQL of `exactly_once`.

hand_backs  copies the receipts of a task that is submitted again
"""
