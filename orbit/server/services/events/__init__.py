"""Subscriptions and their deliveries: create, lease, acknowledge, expire, and grant more attempts.

`web` and the sweeper use this package. It must not import the services for tasks and workers.

subscriptions    subscriptions to a queue's events
closing          closes one, discards its deliveries, and reopens it
gaps             records what a closed one has missed
deliveries       leases, renews, acknowledges and releases deliveries
administration   lists and discards them, and grants more attempts
failures         counts failures by cause, and makes the waiting ones due
acknowledged     lists what was acknowledged since a checkpoint
replay           reads frozen events again
recording        records without a lease that events are owed, stored or given up
"""
