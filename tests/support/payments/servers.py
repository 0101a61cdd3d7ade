"""The four servers of the guide. A function in SERVERS starts one, and returns when each delivery is acknowledged."""

import asyncio
import json
import socket
from contextlib import asynccontextmanager

import amqp
import httpx
from celery import Celery

from tests.support.celery_compared.systems import running_redis
from tests.support.payments.files.signatures import signature_of
from tests.support.payments.rabbitmq import running_rabbitmq
from tests.support.processes.waiting import eventually

RUN_S = 900
AT_ONCE = 12


def body_of(reference):
    of_stripe = {"type": "payment_intent.succeeded", "data": {"object": {"amount": 100}}}
    return json.dumps({"id": reference, "cents": 100, **of_stripe}).encode()


def _gunicorn(project, fd, workers):
    command = f"-m gunicorn --preload --workers {workers} --threads 6 --timeout 0 --bind fd://{fd} --no-control-socket"
    return project.running(*command.split(), "watched:django_app()", pass_fds=[fd], DJANGO_SETTINGS_MODULE="settings")


def _uvicorn(project, fd, workers):
    """With `--workers`, uvicorn can take its whole health check's time limit to notice a killed worker."""
    command = f"-m uvicorn --fd {fd} --no-access-log --factory watched:fastapi_app"
    return project.supervising(workers, *command.split(), pass_fds=[fd])


@asynccontextmanager
async def serving(project, server, workers=1, path="webhook"):
    """Yield a function that posts one webhook, and returns the answer's status, or None without an answer."""
    start = {"gunicorn": _gunicorn, "uvicorn": _uvicorn}[server]
    with socket.create_server(("127.0.0.1", 0)) as listener:
        url = f"http://127.0.0.1:{listener.getsockname()[1]}/{path}"
        # Without idle connections, only a kill can leave a request without an answer.
        limits = httpx.Limits(max_keepalive_connections=0)
        async with (
            start(project, listener.fileno(), workers),
            httpx.AsyncClient(timeout=120, limits=limits, trust_env=False) as client,
        ):

            async def post(reference, signature=None):
                body = body_of(reference)
                try:
                    answer = await client.post(
                        url, content=body, headers={"X-Signature": signature or signature_of(body)}
                    )
                except (httpx.NetworkError, httpx.RemoteProtocolError):
                    return None
                return answer.status_code

            yield post


async def _post_all(project, server, references):
    """Like a webhook's sender, repeat each delivery until it gets a 200."""
    remaining = iter(references)
    async with serving(project, server, workers=2) as post, asyncio.TaskGroup() as group:

        async def send():
            for reference in remaining:
                await eventually(
                    lambda reference=reference: post(reference), lambda status: status == 200, within_s=120
                )

        for _ in range(AT_ONCE):
            group.create_task(send())


async def through_gunicorn(project, references):
    await _post_all(project, "gunicorn", references)


async def through_uvicorn(project, references):
    await _post_all(project, "uvicorn", references)


@asynccontextmanager
async def _in_thread(context):
    """Enter a blocking context without stopping the event loop, which serves the proxy."""
    value = await asyncio.to_thread(context.__enter__)
    try:
        yield value
    finally:
        await asyncio.to_thread(context.__exit__, None, None, None)


async def _until_lines(project, name, reached):
    async with asyncio.timeout(RUN_S):
        while not reached(project.lines(name)):
            await asyncio.sleep(0.2)


def _publish(url, references):
    with amqp.Connection(url.removeprefix("amqp://")) as connection:
        channel = connection.channel()
        channel.queue_declare("payments", durable=True, auto_delete=False)
        channel.tx_select()
        for reference in references:
            channel.basic_publish(amqp.Message(body_of(reference), message_id=reference), routing_key="payments")
        channel.tx_commit()


def _read_queue(url):
    with amqp.Connection(url.removeprefix("amqp://")) as connection:
        return connection.channel().queue_declare("payments", passive=True)


async def through_rabbitmq(project, references):
    async def unacknowledged():
        """RabbitMQ only counts a delivered message again when its consumer has gone."""
        queue = await eventually(lambda: asyncio.to_thread(_read_queue, url), lambda queue: not queue.consumer_count)
        return queue.message_count

    async with _in_thread(running_rabbitmq(project.folder / "rabbitmq")) as url:
        await asyncio.to_thread(_publish, url, references)
        while waiting := await unacknowledged():
            commits = len(project.lines("commits")) + waiting
            async with project.supervising(3, "watched_consumer.py", BROKER_URL=url):
                await _until_lines(project, "commits", lambda lines, commits=commits: len(lines) >= commits)


def _send_tasks(url, references):
    with Celery(broker=url, set_as_current=False) as celery, celery.connection_for_write() as connection:
        return {celery.send_task("tasks.book", (reference, 100), connection=connection).id for reference in references}


async def through_redis(project, references):
    worker = "-m celery -A watched_tasks:celery worker -c 4 --without-mingle --without-gossip"
    async with _in_thread(running_redis(project.folder)) as url:
        task_ids = await asyncio.to_thread(_send_tasks, url, references)
        async with project.running(*worker.split(), BROKER_URL=url):
            await _until_lines(project, "successes", lambda lines: set(lines) == task_ids)


SERVERS = {
    "gunicorn": through_gunicorn,
    "uvicorn": through_uvicorn,
    "rabbitmq": through_rabbitmq,
    "redis": through_redis,
}
