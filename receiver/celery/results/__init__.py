"""What only serves our result backend, with which a task's outcome and next steps commit together.

contents    the text in which a state is stored
packing     makes a collected end fit into a result
reporting   puts it into the task's report
bulk        reads states in batches
waiting     tells the workers which values a reader waits for
chords      writes a chord as a join, and sends or fails its callback
members     reports the outcome of a chord's member
unlock      lets that job appear to the application as a task of Celery
"""
