"""The SQL for the tables `receiver_joins` and `receiver_members`, which say what a blocked row of the outbox waits for.

A task with the option `after=[keys]`, or the callback of a Celery chord, is blocked until the members of its join have
finished. A join has one of these states:

    unknown    members of a chord have ended before the chord was written
    waiting    the blocked task waits for its members
    held       a member has failed or is missing, so the task waits until it succeeds after all, or an operator decides
    failed     all members of a chord have ended, but not all have succeeded
    ready      the task could be released, but another transaction had locked its row; a periodic check tries again
    released   the task is not blocked any more, and may be sent
    closed     nobody needs the members any more

These are the transitions:

    unknown -> waiting <-> held      only with `after` does a join stay held when all members have ended
    waiting, held -> failed          only a chord
    waiting, held, failed -> released, or first ready if the row of a task with `after` is locked
    any state -> closed              a chord has sent its callback, or an operator or a cancellation has decided

`receiver.flows.decision` has the rules, and `receiver.core.records.join_states` the ids and states. If a join's id is
used again, as when a chord is sent again, the join returns to `waiting`, and its counter `run` goes up. Only the
members of that run count. A member can change its state until it has SUCCEEDED.

To avoid deadlocks, every transaction locks in this order: joins by their ids, their members, the outbox, the
revocations.

chords     the statements of Celery's senders and of a chord's task
changes    locks and writes joins and members
lookups    reads them
pruning    deletes them
"""
