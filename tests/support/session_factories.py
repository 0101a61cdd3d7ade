"""Tests share their process and their database's name, so a later one must not see an earlier one's sessions."""

import sys

import pytest


@pytest.fixture(autouse=True)
def forget_session_factories(monkeypatch):
    if factories := sys.modules.get("receiver.core.handler.checks.factories"):
        factories._factories.clear()
        find = factories._application_classes
        earlier = set(find(factories.Session))
        monkeypatch.setattr(factories, "_application_classes", lambda base: set(find(base)) - earlier)
