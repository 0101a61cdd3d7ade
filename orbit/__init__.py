"""Orbit for Python: a durable task platform, its SDK and its wire protocols.

The packages form layers, which import-linter enforces. `docs/architecture.md` shows them.

launch         the console scripts
cli/           the command `orbit`
sandbox/       a temporary MySQL and Orbit for demos, tests and benchmarks
sdk/           the client, the consumer of events and the worker
server/        the nodes, and their storage in MySQL
page/          what the web pages of receivers and nodes share
terminal/      how commands read options and print objects
tracing        OpenTelemetry spans for tasks and events
protocol/      all messages between client and server
mysql/         connections and transactions, and whether a COMMIT succeeded
runtime/       logs, settings, signals and shutdown
network/       opens TCP connections, and loads certificates
files          the encodings of users' files, and who may read those with secrets
error_numbers  the names of MySQL's error numbers
backoff        exponential backoff
"""
