"""Add the entry "Tasks" to Django's admin, which leads to the task dashboard.

Django imports this module at its start, so the dashboard's pages are only imported by the first request for them.
"""

from __future__ import annotations

from typing import Any

from django.contrib import admin
from django.core.exceptions import PermissionDenied
from django.db import connections, transaction
from django.urls import path
from django.views.decorators.clickjacking import xframe_options_deny
from django.views.decorators.http import require_http_methods

from receiver.django.dashboard.models import Tasks

__all__ = ["register"]


class _TasksAdmin(admin.ModelAdmin):  # type: ignore[misc]  # - Django ships no types
    def get_urls(self) -> list[Any]:
        # `admin_view` asks for the login, forbids caching, and checks the CSRF token even without the middleware.
        view = self.admin_site.admin_view(require_http_methods(["GET", "HEAD", "POST"])(self._page))
        view = xframe_options_deny(view)
        for alias in connections:
            # The dashboard's actions commit on connections of their own. A rollback for ATOMIC_REQUESTS would not undo
            # them, but only remove their record (a LogEntry) from the admin's history.
            view = transaction.non_atomic_requests(alias)(view)
        return [path("", view, name="receiver_dashboard_tasks_changelist"), path("<str:page>", view)]

    def has_add_permission(self, request: Any) -> bool:
        return False

    def has_delete_permission(self, request: Any, obj: Any = None) -> bool:
        return False

    def _page(self, request: Any, page: str = "") -> Any:
        if not self.has_view_or_change_permission(request):
            raise PermissionDenied
        from receiver.django.dashboard.views import respond

        return respond(request, page, self.admin_site, may_change=self.has_change_permission(request))


def register(site: Any) -> None:
    """Add "Tasks" to a project's own `AdminSite`. The default site has it anyway."""
    if not site.is_registered(Tasks):
        site.register(Tasks, _TasksAdmin)


register(admin.site)
