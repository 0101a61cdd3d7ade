"""Tests share their database's name, so a factory of sessions must not count as the application's in a later test."""

import sys

import pytest


@pytest.fixture(autouse=True)
def forget_session_factories():
    if factories := sys.modules.get("receiver.core.handler.factories"):
        factories._factories.clear()
