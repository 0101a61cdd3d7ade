"""The SQL for the tables `receiver_joins` and `receiver_members`, which say what a blocked row of the outbox waits for.

A task with `after`, or the body of a Celery chord, is blocked until other tasks have finished. Those are the *members*
of its *join*, which counts them. A join is `unknown` if members of a chord have ended before the chord was written, and
`held` if a member has failed or is missing, so that an operator is needed. `released` means that the blocked task may
be sent, and `closed` that nobody needs the members any more. These are the transitions:

    unknown -> waiting <-> held      only with `after` does a join stay held when all members have ended
    waiting, held -> failed          only a chord
    waiting, held, failed -> released, or first ready if the row of a task with `after` is locked
    any state -> closed              a chord has sent its callback, or an operator or a cancellation has decided

`receiver.flows.decision` has the rules. If a join's id is used again, as when a chord is sent again, the join returns
to `waiting`, and its counter `run` goes up. Only the members of that run count. A member can change its state until it
has SUCCEEDED.

To avoid deadlocks, every transaction locks in this order: joins by their ids, their members, the outbox, the
revocations.

states     the ids and states, and the row of a join
chords     the statements of Celery's senders and of a chord's task
changes    locks and writes joins and members
lookups    reads them
pruning    deletes them
"""
