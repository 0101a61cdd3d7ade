"""Workers and their attempts: register instances, assign tasks, carry out commands, and end expired attempts.

`services.tasks` can import it to end attempts. It must not import the services for tasks and events.

instances               worker instances, their sessions and their capacity
session                 what a node keeps in memory about a connected worker
worker_state            reads an instance's state
descriptions, listing   store how workers describe themselves, and list them
search, key_search      find a worker's next tasks, without and with a concurrency key
claim, claim_step       choose the transaction that assigns tasks, and assign them in it
permits                 takes and reserves the permits of concurrency keys
assignments             creates attempts and their assignments
new_tasks               assigns a task in the transaction that accepts it
next_tasks              starts a task in the transaction that ends the one before
attempts                a worker's commands: start, renew, finish and resume
ruling                  runs several such commands in one transaction
commands                their receipts, and when two are the same
leases                  an attempt's lease
endings                 writes the end of an attempt
expiry                  ends expired attempts, and tasks that cannot start in time
"""
