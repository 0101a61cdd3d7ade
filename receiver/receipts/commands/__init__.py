"""The commands that need `first_time`.

messages       shows and prunes messages
without_orbit  detects a project that uses no Orbit
doctor         the checks of `receiver doctor` for such a project
routing        the check for a Django project's other databases
"""
