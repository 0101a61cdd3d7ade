"""A Django site without models, whose tests run without migrations."""
