"""The operator's page of a node: what waits in all queues, what is wrong, and everything about one task.

It shows the tasks of all applications. The credentials of the HTTP interface are for one application and one queue, so
none of them may see this. The page has an address of its own instead, which only operators can reach, or a token of its
own. Nothing here changes anything.

An embedded node has one application, and gives these pages only to its parent.

views      the pages
problems   decides what is wrong (no I/O)
figures    reads the overview's numbers
timeline   places a task's attempts on a common scale (no I/O)
"""
