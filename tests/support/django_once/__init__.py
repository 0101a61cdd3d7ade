"""A Django site whose tasks use `once`, for tests with real workers."""
