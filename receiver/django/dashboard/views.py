"""Answer a request of somebody who may look."""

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
from receiver.django.dashboard.apps import missing
from receiver.django.dashboard.models import Tasks

_REFUSAL: Final = "You may only look. The buttons need the permission to retry, cancel and resolve tasks."


def respond(request: Any, page: str, admin_site: Any, *, may_change: bool) -> Any:
    """Return the response. This blocks, also under ASGI, where Django gives it a thread."""
    request.current_app = admin_site.name
    if lacking := missing():  # gunicorn runs no system checks
        return _framed(request, admin_site, HTTPStatus.INTERNAL_SERVER_ERROR, errors=lacking)
    from receiver.dashboard import frame, hosted  # they need the extra

    visit = PageRequest(
        path=page,
        fields=request.GET.dict() | request.POST.dict(),
        is_post=request.method == "POST",
        user=str(request.user.get_username()),
        may_change=may_change,
        read_only_reason=_REFUSAL,
        csrf=("csrfmiddlewaretoken", get_token(request)),
        zone=get_current_timezone(),
    )
    found = hosted.respond(visit, project_variables)
    _record(request.user, visit.change_log)
    if isinstance(found, str):
        return _framed(request, admin_site, HTTPStatus.INTERNAL_SERVER_ERROR, errors=[found])
    if isinstance(found, Page):
        return HttpResponse(found.body, found.content_type, found.status, headers=found.headers)
    files = {"style": frame.STYLE, "script": frame.SCRIPT}
    response = _framed(request, admin_site, found.status, page_title=found.title, html=found.html, **files)
    if found.status is HTTPStatus.SERVICE_UNAVAILABLE:
        # Django would log an error, and mail it to the ADMINS each time that an open page renews itself.
        log_response("%s: %s", found.title, request.path, response=response, request=request, level="warning")
    return response


def _record(user: Any, changes: list[str]) -> None:
    for change in changes:
        LogEntry.objects.create(
            user_id=user.pk,
            content_type_id=ContentType.objects.get_for_model(Tasks).pk,
            object_repr=change[: LogEntry.object_repr.field.max_length],
            action_flag=CHANGE,
            change_message=change,
        )


def _framed(request: Any, admin_site: Any, status: HTTPStatus, **values: object) -> Any:
    context = {**admin_site.each_context(request), "title": "Tasks", **values}
    return render(request, "receiver_dashboard/frame.html", context, status=status)
