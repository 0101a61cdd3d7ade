"""Orbit's operations. Each is a function with one transaction that returns an answer or raises a refusal.

`web` and the sweeper use them. This package must not contain anything about HTTP or WebSockets.

tasks/               what producers and operators do with tasks
workers/             workers and their attempts
events/              subscriptions and their deliveries
schedules/           schedules and their occurrences
queues               shows, pauses, resumes and limits queues
access, caller       authentication and permissions, and the identity behind a request
credentials          creates, lists, rotates and revokes credentials
names                finds or creates applications, namespaces and queues
embedded             the queue and the credential of an embedded Orbit
operations           runs an operation once for each operation key
audit                records manual changes
offers               leases a new delivery in the transaction that creates its event
retention, removal   remove old tasks, by a queue's setting or at a consumer's request
kept_keys            keeps, recognises and forgets the operation keys of removed tasks
removed_occurrences  does the same for a schedule's own tasks, by the span of their times
histories            finds the histories of tasks that can be removed
sums                 adds up finished tasks for the overview
responses            turns rows into responses and pages
"""
