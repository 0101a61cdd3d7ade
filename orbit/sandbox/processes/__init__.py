"""Child processes that always end with their parent, even if the parent is killed.

The other packages of the sandbox use it. It must not contain anything specific to MySQL or Orbit.

child    starts and ends child processes
tether   a wrapper that makes a program end with its parent
guard    a wrapper that also ends everything that its command has started
"""
