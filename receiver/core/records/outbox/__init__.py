"""The table `receiver_outbox`: the tasks that an application has committed, on their way to Orbit.

The state of a row is a `states.RowState`. Most rows are written as waiting, become submitted, and are pruned.

A task is blocked if it has the option `after`, or if it sends the callback of a Celery chord. A row's *request* is the
JSON that the relay submits. If the sender has named no queue, `chosen_queue_id` records where the task is sent.

A *replay* delivers results again, as after a restore from a backup. The application's code then submits, or *derives*,
their follow-up tasks again. Those may have run already, so their rows are written as refused, and are then compared
with Orbit.

These are all transitions. The statements in capitals are in `transitions`, and the callers are here or in a feature.

| from                 | to          | statement          | made by                  | when                          |
|----------------------|-------------|--------------------|--------------------------|-------------------------------|
| (no row), discarded  | waiting     | `inserts`          | a sender (1)             | it writes a task              |
| (no row), discarded  | blocked     | `inserts`          | a sender                 | with `after`, or a chord      |
| (no row), discarded  | refused     | `inserts`          | a sender                 | a replay derives the task     |
| (no row)             | waiting (2) | WRITE_STEPS        | flows.commit_hook        | a result has next steps       |
| (no row)             | blocked     | WRITE_STEPS        | flows.commit_hook        | a result begins a chord       |
| (no row)             | waiting     | SEND_COPY          | flows.joins.send_failure | a chord fails or is given up  |
| blocked              | waiting (2) | RELEASE            | flows.joins.release      | its join is complete (3)      |
| blocked              | refused     | REFUSE_BLOCKED     | flows.checks             | its `after` is damaged        |
| blocked              | discarded   | DISCARD_BLOCKED    | flows.repairs.discard    | `outbox discard` (4)          |
| blocked              | discarded   | DISCARD_SUPERSEDED | flows.derived_tasks      | a replay has doubled a chord  |
| waiting (5)          | submitted   | MARK_SUBMITTED     | claims.record_outcomes   | Orbit has accepted the task   |
| waiting              | submitted   | MARK_SUBMITTED     | testing.tasks.run_tasks  | an application's test runs it |
| waiting              | refused     | MARK_FAILED        | claims.record_outcomes   | the task is at fault          |
| waiting              | refused     | MARK_FAILED        | claims.record_outcomes   | its key is another row's task |
| waiting              | refused     | MARK_FAILED        | claims.record_outcomes   | its key's task is removed (7) |
| waiting              | discarded   | MARK_FAILED        | claims.record_outcomes   | the same, after a success     |
| waiting              | refused     | REFUSE_WAITING     | setup.senders            | `bind --take-outbox`          |
| waiting              | waiting     | MARK_FAILED        | claims.record_outcomes   | any other failure             |
| waiting, submitted   | submitted   | POINT_TO_TASK      | flows.commit_hook        | a result is stored (6)        |
| waiting, submitted   | submitted   | POINT_TO_TASK_TEXT | resubmission             | a hand-back is stored         |
| waiting, refused     | waiting     | RETRY              | rows.Outbox.retry        | `outbox retry` (4)            |
| waiting, refused     | discarded   | DISCARD            | rows.Outbox.discard      | `outbox discard` (4)          |
| refused              | submitted   | MARK_SUBMITTED     | flows.derived_tasks      | a replay finds it in Orbit    |
| refused, blocked     | refused     | HOLD               | flows.derived_tasks      | it has other arguments there  |
| waiting              | refused     | HOLD               | claims.record_outcomes   | Orbit has other arguments     |
| refused              | submitted   | ACCEPT, ACCEPT_ALL | rows.Outbox              | an operator accepts those     |
| submitted            | waiting     | RESUBMIT           | rows.Outbox.resubmit     | `outbox resubmit`             |
| submitted, discarded | (no row)    | DELETE             | pruning.delete           | retention, or `prune`         |
| blocked              | (no row)    | DELETE             | pruning.delete           | pruning gives up its chord    |

1. The application, a task, Celery's beat, or the quarantine when it announces a failure. In Django's tests,
   `django.under_test` also empties the whole table.
2. Or refused, if a replay has derived the task; see `replayed`.
3. Also when the task is cancelled, so that a worker drops it, and when an operator starts it (`flows.repairs.start`).
4. The dashboard's buttons call the same functions as these commands of `receiver`.
5. Or any state that the row has got while the relay was sending it: a discard then comes too late.
6. The row gets the id of the result's task, in two cases only. Either an operator's repair has made that task for the
   key (see `successors`), or a join waits for the key, and the result came before the relay had marked the row.
7. Orbit keeps a digest of the key when retention removes the task, and with it whether the work was done.

A submitted row whose request `prune` has removed is replaced by a sender like a discarded one.

The order of locks is: joins, their members, the outbox, the revocations. An application locks the row of each key that
it submits, in any order. So the relay, pruning and the release of a task with `after` skip locked rows. The relay holds
no lock during a request to Orbit.

  states              the states, the meanings of `due_at`, and the format of the column `request`
  transitions         every statement that writes, apart from the clean-up of tests and the INSERT of senders
  order               the order in which rows are sent, and how late a waiting row is
  rows                the rows for commands and pages
  advice              what the errors of a sender's statements mean
  replayed            the tasks that a replay derives again
  identity            which row has made a task
  key_rows            the rows that decide whether the handler may get some results
  successors          which task a key stands for after an operator's repair
  pruning             the deletion of finished rows
"""
