"""The HTTP interface: routes, request bodies, pages and the OpenAPI document.

`run.app` imports it. It must not import `web.sessions`.

routes              all operations, with their permissions, requests and responses
tasks, batch        those on tasks, and on many at once
schedules, replay   those on schedules, and on frozen events
endpoint            defines an operation, and answers its requests
paging              the query parameters of lists
openapi             creates the OpenAPI document
"""
