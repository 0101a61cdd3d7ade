"""The user's tasks, each as one row with one state, for the dashboard and the commands. Only reads.

state       decides the state from what Orbit, the outbox, the inbox and the quarantine know of a task
causes      says what a code means
queues      the queues by their names, with their workers
reader      gathers the facts about some tasks
lists       merges the places where tasks can be into pages of one list
steps       tells what has happened to a task
history     finds one task by any id, with its earlier runs and its last exception
summary     what needs a person, and the verdict
"""
