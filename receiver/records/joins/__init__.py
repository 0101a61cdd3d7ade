"""The SQL for the tables `receiver_joins` and `receiver_members`, which say what a blocked row of the outbox waits for.

A task with `after`, or the body of a Celery chord, is blocked until other tasks have finished. Those are the *members*
of its *join*, which counts them. A join has these states:

    unknown -> waiting <-> held      only with `after` does a join stay held when all members have ended
    waiting, held -> failed          only a chord
    waiting, held, failed -> released, or first ready if the row of a task with `after` is locked
    any state -> closed              a chord has sent its callback, or an operator or a cancellation has decided

`receiver.flows.decision` has the rules. If an id is used again, its join is waiting again with the next `run`, and only
the members of that run count. A member can change its state until it has SUCCEEDED.

The order of locks is: joins by their ids, their members, the outbox, the revocations.

states     the ids and states, and the row of a join
chords     the statements of Celery's senders and of a chord's task
changes    locks and writes joins and members
lookups    reads them
pruning    deletes them
"""
