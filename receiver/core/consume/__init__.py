"""The receiver's main loop: take deliveries from Orbit, store their events, and tell Orbit the outcome of each.

The event's path:

path           lets an EventConsumer feed a Store
deliveries     stores the events of a batch of deliveries, and acknowledges or releases each
reporting      counts and logs their outcomes
database       the lanes, and the checks that guard them

Around it:

run            starts the path and the services, and runs them until shutdown
subscription   finds and checks the subscription
services       the watch for restores, retention, monitoring, and the services of features
leases         logs at the start how many results another receiver still holds
early_retry    retries failed events ahead of their backoff, once the cause may be fixed
standby        leaves deliveries to other receivers while the handler only fails here
demo           the command `receiver demo`
"""
