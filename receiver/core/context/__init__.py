"""Context variables that say on whose behalf the running code acts, in a handler's call or in a task.

origin             identifies a call, so that a replay derives the same keys for the tasks that it submits
encryption_scope   whether a call or a task has got decrypted data, and so must encrypt what it sends
"""
