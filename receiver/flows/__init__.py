"""What follows from a result, and commits with it: the end of a Celery task, and the tasks that have waited for it.

A *join* belongs to a blocked row of the outbox, and counts the *members* that this row waits for. The option `after`
and Celery's chords both make one.

end         no I/O: what follows from a task's end, as it travels in the task's result
conclusion  writes that, and counts members, in the transaction that stores the results
decision    no I/O: the counts of a join, and when it releases its task
joins       the transaction that counts members
checks      makes the join of a new row with `after`, and finds the members that have ended unseen
reading     for people: each task that waits, with its progress and what holds it
repairs     a person's decisions: start a task now, give it or its result up, or dismiss a lost chord
"""
