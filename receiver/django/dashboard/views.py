"""The Django view of the task dashboard. `admin.py` calls it after it has checked the user's permissions."""

from __future__ import annotations

from http import HTTPStatus
from typing import Any, Final

from django.contrib.admin.models import CHANGE, LogEntry
from django.contrib.contenttypes.models import ContentType
from django.http import HttpResponse
from django.middleware.csrf import get_token
from django.shortcuts import render
from django.utils.log import log_response
from django.utils.timezone import get_current_timezone

from orbit.runtime.monitor import Page
from receiver.dashboard.request import PageRequest
from receiver.django.config import project_variables
from receiver.django.dashboard.apps import find_missing_requirements
from receiver.django.dashboard.models import Tasks

_READ_ONLY_REASON: Final = "You may only look. The buttons need the permission to retry, cancel and resolve tasks."


def respond(request: Any, page: str, admin_site: Any, *, may_change: bool) -> Any:
    """Return the response for the dashboard's path `page`. This blocks, also under ASGI, where it gets a thread."""
    request.current_app = admin_site.name
    # A server such as gunicorn runs none of Django's system checks, so a missing app or package must be reported here.
    if missing := find_missing_requirements():
        return _render_in_admin(request, admin_site, HTTPStatus.INTERNAL_SERVER_ERROR, errors=missing)
    from receiver.dashboard import frame, hosted  # imported late, because they need the packages just checked

    page_request = PageRequest(
        path=page,
        fields=request.GET.dict() | request.POST.dict(),
        is_post=request.method == "POST",
        user=str(request.user.get_username()),
        may_change=may_change,
        read_only_reason=_READ_ONLY_REASON,
        csrf=("csrfmiddlewaretoken", get_token(request)),
        zone=get_current_timezone(),
    )
    answer = hosted.respond(page_request, project_variables)
    _log_changes(request.user, page_request.change_log)
    if isinstance(answer, hosted.ServerError):
        return _render_in_admin(request, admin_site, HTTPStatus.INTERNAL_SERVER_ERROR, errors=[answer.message])
    if isinstance(answer, Page):  # a complete response, which needs no layout
        return HttpResponse(answer.body, answer.content_type, answer.status, headers=answer.headers)
    static_files = {"style": frame.STYLE, "script": frame.SCRIPT}
    response = _render_in_admin(
        request, admin_site, answer.status, page_title=answer.title, html=answer.html, **static_files
    )
    if answer.status is HTTPStatus.SERVICE_UNAVAILABLE:
        # Django would log an error, and mail it to the ADMINS each time that an open page renews itself.
        log_response("%s: %s", answer.title, request.path, response=response, request=request, level="warning")
    return response


def _log_changes(user: Any, changes: list[str]) -> None:
    for change in changes:
        LogEntry.objects.create(
            user_id=user.pk,
            content_type_id=ContentType.objects.get_for_model(Tasks).pk,
            object_repr=change[: LogEntry.object_repr.field.max_length],
            action_flag=CHANGE,
            change_message=change,
        )


def _render_in_admin(request: Any, admin_site: Any, status: HTTPStatus, **values: object) -> Any:
    context = {**admin_site.each_context(request), "title": "Tasks", **values}
    return render(request, "receiver_dashboard/frame.html", context, status=status)
