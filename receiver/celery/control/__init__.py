"""Celery's remote control (`celery inspect`, `celery control`) without a broker.

The commands and replies of kombu's mailbox are rows of the table `receiver_control`, which clients and workers poll.
A *ticket* is kombu's id that ties replies to their command.

replies    builds the message for a reply, and the stored text of any message
client     sends a command, and collects its replies
database   the client's SQL, on a connection of its own
listener   lets a worker poll for commands, and writes its replies
node       executes a command with Celery's handlers
peers      asks the running workers for their tasks and their result backend
counting   counts the tasks that wait in a queue
declared   the result of `queue_declare`, which has that count
"""
