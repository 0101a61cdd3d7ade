"""The operator's page of a node: what waits in all queues, what is wrong, and everything about one task.

It shows the tasks of all applications. The credentials of the HTTP interface are for one application and one queue, so
none of them may see this. The page has an address of its own instead, which only operators can reach, or a token of its
own. `views` has the pages, `problems` decides what is wrong, `figures` reads the overview's numbers, and `timeline`
places the attempts of a task. Nothing here changes anything.

An embedded node has one application, and gives these pages only to its parent.
"""
