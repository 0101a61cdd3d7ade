"""One migration for each release that has added a step to `receiver.core.records.migrate`."""
