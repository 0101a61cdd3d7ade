"""`receiver reprocess`: run a function over the stored events, so that each named run processes an event once.

options    what a run was asked to do, and which events it chooses
index      groups the events by subject, and puts the subjects in order
run        the transactions that call the function and record the run's position
rebuild    a run that holds the receivers back, and empties tables before it fills them
tables     decides whether tables can be rebuilt, and what the function may write meanwhile
writers    finds other receivers that may write the same tables
report     tells `receiver status` of an unfinished rebuild
"""
