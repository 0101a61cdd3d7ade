"""Delete old joins, and give up the chords that can never complete.

cleaner  when that happens
joins    deletes the joins of finished tasks and of abandoned chords
chords   finds the chords that no task can complete any more
"""
