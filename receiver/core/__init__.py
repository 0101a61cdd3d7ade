"""The core: it takes results from Orbit, stores each exactly once with the handler's rows, and can repair a loss.

It imports no optional feature. Those take part through the hooks in `feature`, which `receiver.features` loads.

feature             the hooks
command/            what all commands share, also those of features
fatal_errors        which errors that end a command or a receiver are expected, and safe to print
consume/            takes deliveries from Orbit, and acknowledges or releases them
observe/            metrics, health checks and problems
retention/          deletes old data, for a worker's retention and for `receiver prune`
repair/             reprocess and verify, and retries or discards of results that could not be stored
restore/            detects that the database was restored from a backup, and replays the events that it has lost
ignored_settings    warns of settings that have no effect, or that can be read in two ways
explanations        error messages for operators, which name the setting to check
quarantine/         the dead-letter table: events that were refused, kept for an operator
setup/              the tables, the subscription, and the checks before the first event
settings            the environment variables
handler/            the user's function, and the SQLAlchemy objects that it gets
inbox/              the one transaction over the inbox and the views, and the queue in front of it
orm/                the application's own SQLAlchemy sessions
context/            on whose behalf the running code acts
config/             the parts of the settings that senders also need
records/            all tables and their migrations, and the core's statements and rows
after_import        calls a function once a library has been imported
passed_work         follows work into threads and asyncio tasks
stored_paths        keeps the paths under which exceptions are stored

These are layers: each imports only those that are listed below it.
"""
