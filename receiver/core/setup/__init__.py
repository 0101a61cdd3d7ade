"""What must happen before a receiver stores its first event, and the checks that it repeats later.

install        creates the tables
subscribe      creates the receiver's subscription in Orbit, and finds it again
binding        ties the subscription to one receiver name and one database
names          remembers the receiver's earlier names
last_handler   remembers the handler of its last start
same_handler   finds another receiver name that has the same handler
senders        decides which receivers may submit the outbox's tasks
tables         checks the tables' version and the account's privileges, at the start of every command
node           checks the version of Orbit's node
startup        checks the server's settings and the tables' structure
time_zone      refuses a handler whose time zone would be a guess
probe          tests that the database can store and commit events
admission      repeats the checks whose answers can change while a receiver runs
lost_orders    finds the results whose rows in the outbox a restore has lost (no I/O)
connections    warns if the account's connection limit is too low
patches        warns or refuses if a library lacks what one of our patches replaces
advice         says how to fix each problem (no I/O)
misspelt       finds the settings and options that have no effect
spelling       recognises misspelt settings and options (no I/O)
"""


class StartRefused(Exception):
    """A feature cannot start now, and the message says what to do. With `wrong_setting`, another try will fail too."""

    def __init__(self, reason: str, *, wrong_setting: bool = False) -> None:
        super().__init__(reason)
        self.wrong_setting = wrong_setting
