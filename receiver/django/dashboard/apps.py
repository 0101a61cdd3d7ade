"""The AppConfig of the task dashboard in Django's admin, and the system check for what it needs."""

from __future__ import annotations

from importlib.util import find_spec
from typing import Any, Final

from django.apps import AppConfig, apps
from django.core import checks

from receiver.django.installed import EMBEDDED_APP, RECEIVER_APP

DASHBOARD_APP: Final = "receiver.django.dashboard"


class DashboardConfig(AppConfig):  # type: ignore[misc]  # - Django ships no types
    """Shows the project's tasks in the admin."""

    name = DASHBOARD_APP
    label = "receiver_dashboard"
    verbose_name = "Result Inbox"

    def ready(self) -> None:
        checks.register(_check_requirements)


def find_missing_requirements() -> list[str]:
    """Return a message for each Django app or package extra that the dashboard lacks. This imports none of them."""
    messages = [
        f'"{DASHBOARD_APP}" also needs "{name}" in INSTALLED_APPS.'
        for name in ("django.contrib.admin", RECEIVER_APP)
        if not apps.is_installed(name)
    ]
    if apps.is_installed(EMBEDDED_APP):
        extra, modules = "embedded", ["jinja2", "starlette"]
    else:
        extra, modules = "web", ["jinja2"]
    if not all(find_spec(module) for module in modules):
        messages.append(f"\"{DASHBOARD_APP}\" needs an extra; run: pip install 'result-inbox[{extra}]'")
    return messages


def _check_requirements(**_: object) -> list[Any]:
    return [checks.Error(message, id="receiver_dashboard.E001") for message in find_missing_requirements()]
