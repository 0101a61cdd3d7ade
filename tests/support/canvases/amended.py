"""Celery's Redis backend, with a switch for the declared differences that change which tasks run.

Each canvas first runs with the switch off, on Celery as it is. If it differs, it runs again with the switch on, and
must then agree fact by fact. A rule such as "ignore a canvas in which Celery hangs" would hide all later faults.
"""

import re

from celery import states
from celery.app.task import Context
from celery.backends.redis import RedisBackend
from celery.exceptions import TaskRevokedError

from tests.support.canvases.declared import (
    GROUP_ERROR,
    INNER_CHORD,
    NO_OWN_STATE,
    RESCUED_MEMBER,
    REVOKED_CHAIN,
    SAME_POSITION,
    UNREACHED_STEP,
    UNSTORED_MEMBER,
)
from tests.support.celery_compared.notes import note


class Backend(RedisBackend):
    supports_native_join = False  # so that each wait goes through `wait_for_pending`

    def set_amended(self, is_amended):
        """The switch is in Redis, so that it also holds for the worker."""
        self.client.set("amended", int(is_amended))

    @property
    def _is_amended(self):
        return self.client.get("amended") == b"1"

    def on_chord_part_return(self, request, state, result, **options):
        if self._is_amended and state == states.FAILURE and self._will_be_rescued(request):
            _report(RESCUED_MEMBER, vars(request))
            return None
        if request.ignore_result:
            _report(NO_OWN_STATE, vars(request), request.id)
        if request.group:
            position = "+inf" if request.group_index is None else request.group_index
            if self.client.zcount(self.get_key_for_group(request.group, ".j"), position, position):
                _report(SAME_POSITION, vars(request))
        if state == states.SUCCESS:
            self.client.hset("members", request.id, self.encode([result, repr(vars(request))]))
        return super().on_chord_part_return(request, state, result, **options)

    def _will_be_rescued(self, request):
        is_running = self.app.current_task is not None and self.app.current_task.request is request
        return is_running and {"fails", "hook_succeeds"} <= set(request.kwargs.get("plan", {}).get("traits", ()))

    def wait_for_pending(self, result, **options):
        """With a group among its members, a chord reads their stored results. A missing one would block the worker."""
        if result.ready():
            return result.maybe_throw()
        if not (self._is_amended and (member := self.client.hget("members", result.id))):
            raise TimeoutError(f"{result.id} has no result")
        value, request = self.decode(member)
        _report(UNSTORED_MEMBER, request)
        return value

    def chord_error_from_stack(self, callback, exc=None):
        info = super().chord_error_from_stack(callback, exc)
        if callback.subtask_type == "group":
            _report(GROUP_ERROR, callback)
        if self._is_amended:
            self._fail_members(callback, exc, INNER_CHORD)
        return info

    def mark_as_revoked(self, task_id, reason="", request=None, *arguments, **options):
        super().mark_as_revoked(task_id, reason, request, *arguments, **options)
        if self._is_amended:
            for step in getattr(request, "chain", None) or ():
                self._fail_members(step, TaskRevokedError(reason), REVOKED_CHAIN)

    def mark_as_failure(self, task_id, exc, traceback=None, request=None, *arguments, **options):
        super().mark_as_failure(task_id, exc, traceback, request, *arguments, **options)
        if self._is_amended:
            for step in getattr(request, "chain", None) or ():
                self._fail_members(step, exc, UNREACHED_STEP)

    def _fail_members(self, signature, error, kind):
        """Count the tasks of a signature that will never be sent as failed in the chords that wait for them."""
        for options in _options_of_steps(signature):
            member = Context(options, id=options.get("task_id"), group=options.get("group_id"))
            if member.id and member.chord and member.group and self._is_awaited(member):
                _report(kind, signature)
                super().on_chord_part_return(member, states.FAILURE, error)

    def _is_awaited(self, member):
        counted = self.client.zrange(self.get_key_for_group(member.group, ".j"), 0, -1)
        is_open = self.client.exists(self.get_key_for_group(member.group, ".s"))
        return is_open and member.id not in {self.decode(entry)[1] for entry in counted}


def _options_of_steps(signature):
    kind, arguments = signature.get("subtask_type"), signature["kwargs"]
    if not kind:
        yield signature["options"]
    nested = [arguments["body"]] if kind == "chord" else arguments["tasks"] if kind else []
    for step in (*nested, *(signature["options"].get("chain") or ())):
        yield from _options_of_steps(step)


def _report(kind, context, task_id=None):
    """`context` is any value that contains a task of the canvas."""
    for canvas in set(re.findall(r"canvas\W+(c\d+)", repr(context))):
        note(f"declared {canvas}", kind=kind, task_id=task_id)
