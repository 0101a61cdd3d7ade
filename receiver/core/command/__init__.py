"""What the commands of `receiver` share, also those of features.

run            reads the settings, runs a coroutine, and turns errors into messages and exit codes
exports        makes an application's settings available to a command
orbit_access   has an embedded Orbit started for the duration of a command
waiting        the option --wait
inspection     reads and formats stored events for `show`, `tail` and `quarantine`
pruning        what a feature gets from `receiver prune`
check          the result of a check of `receiver doctor`
collations     the check for converted tables, which each kind of project gets
"""
