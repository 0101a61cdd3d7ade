"""The implementations of the core's commands. Each reads its settings, calls the core, and prints.

Their options and help texts are in `receiver.cli`, which imports a module by name when its command runs. A feature has
its commands in its own folder. Here, a feature is only imported once an option or a subcommand has asked for it.

init, migrate, demo, consume                            set a receiver up and run it
doctor, status, show, tail, verify                      only read
bind, dismiss, prune, rebuild_view, replay, reprocess   repair or remove what is stored
quarantine, quarantine_retry                            the subcommands of that group

prepare           exports a project's settings, and configures logging, before any command
prune_keys        `receiver prune --keys`
doctor_database   the database checks of `receiver doctor`
"""
