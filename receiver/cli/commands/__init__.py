"""The implementations of the `receiver` commands. Each reads its settings, calls the lower layers, and prints.

Their options and help texts are in `receiver.cli`, which imports a module of this package by name when its command
runs. These modules are named after their commands:

init, migrate, demo, consume, work, dashboard           set a receiver up and run it
doctor, status, tasks, show, tail, verify               only read
bind, dismiss, prune, rebuild_view, replay, reprocess   repair or remove what is stored
outbox, quarantine                                      the subcommands of these two groups

The others support them:

run             reads the settings, runs a coroutine, and turns errors into messages and exit codes
application     imports the app that --app names
orbit_access    starts an embedded Orbit for the duration of a command
inspection      reads and formats stored events for `show`, `tail` and `quarantine`
messages        shows or removes one message of `first_time`
resends         finds the tasks whose message came again, for `orbit task retry`
page_servers    the option --page
reload          the option --reload
waiting         the option --wait
without_orbit   detects a project that uses no Orbit
diagnosis/      the checks of `receiver doctor`
"""
