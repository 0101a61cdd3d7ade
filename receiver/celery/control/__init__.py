"""Celery's remote control. The commands and replies of kombu's mailbox pass through the table `receiver_control`.

replies    a reply as a message, and a message as text
client     sends a command, and collects its replies
database   the client's own connection
listener   lets a worker poll for commands, and writes its replies
node       executes a command with Celery's handlers
peers      asks the running workers for their tasks, release and result backend
counting   counts the tasks that wait in a queue
declared   the answer to the declaration of a queue, which has that count
"""
