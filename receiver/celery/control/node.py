"""Execute a Celery remote control command in a worker, with Celery's own handlers and those of the application."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, NamedTuple

import kombu
from celery.utils.collections import AttributeDict
from celery.utils.functional import maybe_list
from celery.worker.control import Panel, nok, ok
from celery.worker.request import Request
from kombu import pidbox
from kombu.exceptions import EncodeError
from kombu.utils import json

from orbit.sdk.usercode.django import fresh_connections
from receiver.celery import backend
from receiver.celery.control import counting, peers
from receiver.celery.control.replies import make_reply_message, serialize_message
from receiver.celery.messages.conversion import to_kombu_message
from receiver.celery.sending import revoking
from receiver.celery.sending.unsupported import check_command_supported

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from receiver.celery.messages.conversion import Message


class Reply(NamedTuple):
    ticket: str
    text: str


class ControlNode(pidbox.Node):  # type: ignore[misc]  # - kombu ships no types
    """One worker in kombu's mailbox (pidbox). It executes one command at a time.

    `list_running` returns the message, the process id and the start time of each running task.
    """

    def __init__(
        self,
        consumer: Any,
        list_running: Callable[[], Iterable[tuple[Message, int, float]]],
        count_waiting: Callable[[str], int],
    ) -> None:
        self._celery = consumer.app
        state = AttributeDict(app=self._celery, hostname=consumer.hostname, consumer=consumer, tset=set)
        super().__init__(consumer.hostname, state, handlers=Panel.data, mailbox=self._celery.control.mailbox)
        self._list_running = list_running
        self._count_waiting = count_waiting
        self._reply: Reply | None = None
        self.wants_shutdown = False

    def execute(self, text: str) -> Reply | None:
        """Execute a stored command if it is for this worker. This blocks, and raises if the text cannot be read."""
        message = to_kombu_message(json.loads(text), self.mailbox.accept)
        self._reply = None
        self._celery.clock.forward()  # Celery's logical clock, which its own worker also advances for each command
        self.handle_message(message.payload, message)
        return self._reply

    def handle(self, method: str, arguments: dict[str, Any]) -> object:
        """Return what the command's handler returns. kombu turns an exception into a reply."""
        check_command_supported(method)
        if method in revoking.COMMANDS:
            return nok("a revocation is written by its sender")
        if peers.is_peer_query(method, arguments):
            return peers.build_reply(self._celery, has_backend=backend.is_used_by(self._celery))
        if method == counting.COUNT_COMMAND:
            return ok(self._count_waiting(arguments["queue"]))
        return self._handle_standard_command(method, arguments)

    def _handle_standard_command(self, method: str, arguments: dict[str, Any]) -> object:
        # Celery's handlers for these two only know the requests of this process, and not those of its children.
        if method in {"active", "dump_active"}:
            return self._describe_active_tasks(safe=bool(arguments.get("safe")))
        if method == "query_task":
            task_ids = maybe_list(arguments["ids"])
            return {
                task["id"]: ("active", task)
                for task in self._describe_active_tasks(safe=False)
                if task["id"] in task_ids
            }
        try:
            # The application's own commands may use Django's connections, so check and close those as around a request.
            with fresh_connections():
                return super().handle(method, arguments)
        except SystemExit:  # such as Celery's WorkerShutdown
            self.wants_shutdown = True
            return ok("warm shutdown")

    def reply(self, data: dict[str, object], *, ticket: str, **_: object) -> None:
        """Keep the reply for the listener, which writes it on one of the receiver's connections."""
        try:
            text = serialize_message(make_reply_message(self.mailbox, ticket, data))
        except (EncodeError, ValueError) as error:
            error_reply = {self.hostname: nok(f"the reply cannot be sent: {error}")}
            text = serialize_message(make_reply_message(self.mailbox, ticket, error_reply))
        self._reply = Reply(ticket, text)

    def _describe_active_tasks(self, *, safe: bool) -> list[dict[str, Any]]:
        return [
            self._describe_task(message, pid, started_at, safe=safe)
            for message, pid, started_at in self._list_running()
            if message["headers"]["task"] in self._celery.tasks  # an unknown one is about to go back to its queue
        ]

    def _describe_task(self, message: Message, pid: int, started_at: float, *, safe: bool) -> dict[str, Any]:
        accept = self._celery.conf.accept_content
        try:
            request = Request(to_kombu_message(message, accept), app=self._celery, hostname=self.hostname)
        except Exception:  # noqa: BLE001 - the body is stored elsewhere, or its serializer refuses it
            without_body = kombu.Message(headers=message["headers"])
            request = Request(without_body, app=self._celery, hostname=self.hostname, body=((), {}, None), decoded=True)
            safe = True  # the headers describe the arguments
        started = {"worker_pid": pid, "time_start": started_at, "acknowledged": not request.task.acks_late}
        return {**request.info(safe=safe), **started}
