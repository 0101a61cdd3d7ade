"""`orbit sub`: show and control subscriptions and their deliveries."""

from __future__ import annotations

import asyncio
import re
import sys
from functools import partial
from typing import Final

import click

from orbit.cli.pages import chained, every, print_list
from orbit.cli.run import USAGE, after_option, fail, key_option, limit_option, operation_key, print_answer, run, say
from orbit.runtime.output import write_lines
from orbit.sdk import (
    RESULT_EVENT_TYPES,
    Closing,
    CreateSubscription,
    DeliveryPage,
    DeliveryState,
    EventType,
    Limits,
    OrbitClient,
    Subscription,
    SubscriptionPage,
    new_operation_key,
)
from orbit.sdk.http.transport import CONNECTIONS
from orbit.terminal.examples import examples
from orbit.terminal.ids import IdArgument
from orbit.terminal.lines import members, word
from orbit.terminal.printer import Printer, json_option

_FIRST: Final = ("subscription_id", "enabled", "event_types", "window", "attempt_budget")
_DELIVERY_FIRST: Final = ("delivery_id", "state", "attempts", "attempt_budget", "event_id", "updated_at")
_subscription_id = click.argument("subscription_id", type=IdArgument())


_attempts = click.option(
    "--attempts", type=click.IntRange(1, Limits().grant_max), required=True, help="Number of additional attempts."
)


@click.group()
def sub() -> None:
    """Manage subscriptions and their deliveries."""


@sub.command(
    epilog=examples(
        "orbit sub create", "orbit sub create --key audit --event-type task.submitted --event-type task.started"
    )
)
@click.option(
    "--event-type",
    "event_types",
    multiple=True,
    metavar="TYPE",
    type=click.Choice([one.value for one in EventType], case_sensitive=False),
    help="Such as task.submitted; repeat the option for several. By default the four types for the result of a task.",
)
@click.option(
    "--window",
    type=click.IntRange(1, Limits().window_max),
    default=Limits().window_default,
    show_default=True,
    help="Maximum number of deliveries that are open at a time.",
)
@click.option(
    "--attempts",
    type=click.IntRange(1, Limits().attempt_budget_max),
    default=Limits().attempt_budget_default,
    show_default=True,
    help="Number of attempts of each delivery.",
)
@key_option
@json_option
def create(*, event_types: tuple[str, ...], window: int, attempts: int, key: str | None, as_json: bool) -> None:
    """Subscribe to the events of the credentials' queue.

    The subscription gets all events from now on, but no earlier ones. They are kept until a consumer acknowledges them.
    A receiver needs its id in ORBIT_SUBSCRIPTION_ID. Needs the permission events:manage.
    """
    chosen = [event_type for event_type in EventType if event_type.value in (event_types or RESULT_EVENT_TYPES)]
    name = operation_key(key)
    print_answer(
        Printer(as_json, _FIRST),
        lambda client: client.create_subscription(
            name,
            CreateSubscription(
                queue_id=client.credentials.queue_id, event_types=chosen, window=window, attempt_budget=attempts
            ),
        ),
        key=name,
    )


@sub.command("list")
@json_option
def list_subscriptions(*, as_json: bool) -> None:
    """List your application's subscriptions, oldest first.

    Only subscriptions to the credentials' queue are listed, including closed ones.
    """
    out = Printer(as_json, _FIRST, columns=("subscription_id", "receiver", "enabled", "closed"))

    async def work(client: OrbitClient) -> None:
        with out.table(nothing="there are no subscriptions; to create one, run: orbit sub create"):
            page = await client.list_subscriptions()
            for subscription in page.subscriptions:
                # A line has the whole binding, for which a table has no room.
                name = _receiver_name(subscription, page) if out.for_people else None
                out(subscription, {"receiver": word(name)} if name else None)

    run(work)


def _receiver_name(subscription: Subscription, page: SubscriptionPage) -> str | None:
    """Until a receiver's first start binds its subscription, only the key of `receiver init --subscribe` names it."""
    if subscription.binding:
        return subscription.binding.name
    key = (page.keys or {}).get(subscription.subscription_id, "")
    named = re.fullmatch(rf"receiver\.(.+)\.{subscription.queue_id}", key)
    return named[1] if named else None


@sub.command()
@_subscription_id
@json_option
def show(subscription_id: str, *, as_json: bool) -> None:
    """Show a subscription."""
    print_answer(Printer(as_json, _FIRST), lambda client: client.get_subscription(subscription_id))


@sub.command()
@_subscription_id
@json_option
def pause(subscription_id: str, *, as_json: bool) -> None:
    """Send no more deliveries to any consumer.

    New events are kept and delivered after `orbit sub resume`, and until then retention cannot remove their tasks. To
    end a subscription, use `orbit sub close`. Needs the permission events:manage.
    """
    print_answer(Printer(as_json, _FIRST), lambda client: client.pause_subscription(subscription_id))


@sub.command()
@_subscription_id
@json_option
def resume(subscription_id: str, *, as_json: bool) -> None:
    """Send deliveries to consumers again.

    Needs the permission events:manage.
    """
    print_answer(Printer(as_json, _FIRST), lambda client: client.resume_subscription(subscription_id))


@sub.command(epilog=examples("orbit sub close SUBSCRIPTION_ID", "orbit sub close SUBSCRIPTION_ID --yes"))
@_subscription_id
@click.option("--yes", is_flag=True, help="Do not ask. A script needs this.")
@json_option
def close(subscription_id: str, *, yes: bool, as_json: bool) -> None:
    """End a subscription.

    This gives up the results that it has not acknowledged, so it first says how many those are, and asks. Afterwards,
    the subscription gets no deliveries, keeps no task from being removed, and does not count against the namespace's
    limit. Its consumers end with an error. Only `receiver init --subscribe` reopens it. Needs the permission
    events:manage.
    """
    counted: list[Closing] = []

    async def count(client: OrbitClient) -> None:
        counted.append(await client.close_subscription(subscription_id, dry_run=True))

    async def work(client: OrbitClient) -> None:
        closing = await client.close_subscription(subscription_id)
        figures = members(closing)
        del figures["subscription"]
        Printer(as_json, _FIRST)(closing.subscription, figures)

    if not yes:
        run(count)
        if not counted[0].subscription.closed:
            _confirm(counted[0])
    run(work)


def _confirm(closing: Closing) -> None:
    """Say what closing gives up, and end the process unless a person agrees."""
    subscription = closing.subscription
    owner = f" of the receiver {subscription.binding.name}" if subscription.binding else ""
    noun = "result" if RESULT_EVENT_TYPES.issuperset(subscription.event_types) else "event"
    number = f"more than {closing.given_up:,}" if closing.capped else f"{closing.given_up:,}"
    amount = f"1 {noun}" if number == "1" else f"{number} {noun}s"
    say(f"closing the subscription{owner} gives up {amount} that it has not acknowledged, and all later ones")
    if not all(stream is not None and stream.isatty() for stream in (sys.stdin, sys.stderr)):
        fail("nothing was closed, because there is no terminal to ask at; to close it, add --yes", USAGE)
    say("close it? [y/N]")
    if sys.stdin.readline().strip().lower() not in {"y", "yes"}:
        fail("nothing was closed")


@sub.command("window", epilog=examples("orbit sub window SUBSCRIPTION_ID 1000"))
@_subscription_id
@click.argument("size", type=click.IntRange(1, Limits().window_max))
@json_option
def set_window(subscription_id: str, size: int, *, as_json: bool) -> None:
    """Change how many deliveries can be open at a time.

    Consumers need no restart. If more than SIZE are open, these go on. Needs the permission events:manage.
    """
    print_answer(Printer(as_json, _FIRST), lambda client: client.set_subscription_window(subscription_id, size))


@sub.command()
@_subscription_id
@click.option(
    "--state",
    "states",
    multiple=True,
    type=click.Choice([one.value for one in DeliveryState], case_sensitive=False),
    help="Only deliveries in this state; repeat it for several. EXPIRED ones need `orbit sub grant`.",
)
@limit_option
@after_option
@json_option
def deliveries(subscription_id: str, states: tuple[str, ...], limit: int, after: str | None, *, as_json: bool) -> None:
    """List a subscription's deliveries, oldest first.

    One that its consumer has released with a delay is LEASED until it is due. Its cause is the consumer's own text.
    """

    async def page(client: OrbitClient, state: DeliveryState | None, place: str | None, count: int) -> DeliveryPage:
        return await client.list_deliveries(subscription_id, state=state, after=place, limit=count)

    chosen: list[DeliveryState | None] = [state for state in DeliveryState if state.value in states]
    print_list(
        Printer(as_json, _DELIVERY_FIRST),
        chained(chosen or [None], page),
        lambda page: page.deliveries,
        after=after,
        limit=limit,
        nothing="there are no such deliveries",
    )


@sub.command(epilog=examples("orbit sub grant DELIVERY_ID --attempts 5"))
@click.argument("delivery_id", type=IdArgument())
@_attempts
@key_option
@json_option
def grant(delivery_id: str, *, attempts: int, key: str | None, as_json: bool) -> None:
    """Give a delivery more attempts.

    An EXPIRED delivery is then sent again. Needs the permission events:manage.
    """
    name = operation_key(key)
    print_answer(Printer(as_json, _DELIVERY_FIRST), lambda client: client.grant(name, delivery_id, attempts), key=name)


@sub.command()
@click.argument("delivery_id", type=IdArgument())
@json_option
def discard(delivery_id: str, *, as_json: bool) -> None:
    """Give up a failed delivery.

    Do this if nobody needs its event. The delivery must be EXPIRED, or wait for a retry. It is then DISCARDED, and has
    no place in the subscription's window. Needs the permission events:manage.
    """
    print_answer(Printer(as_json, _DELIVERY_FIRST), lambda client: client.discard_delivery(delivery_id))


@sub.command("grant-expired", epilog=examples("orbit sub grant-expired SUBSCRIPTION_ID --attempts 5"))
@_subscription_id
@_attempts
def grant_expired(subscription_id: str, attempts: int) -> None:
    """Give all expired deliveries of a subscription more attempts.

    First remove the reason why they expired. You can interrupt this and repeat it. Needs the permission events:manage.
    """

    async def work(client: OrbitClient) -> None:
        read = partial(client.list_deliveries, subscription_id, state=DeliveryState.EXPIRED)
        granted = 0
        # Only one pass, because a delivery that still fails can expire again at once.
        async for page in every(lambda place: read(after=place)):
            expired = page.deliveries
            # More at a time would wait for a connection, and give up if Orbit is slow.
            for start in range(0, len(expired), CONNECTIONS):
                some = expired[start : start + CONNECTIONS]
                await asyncio.gather(
                    *(client.grant(new_operation_key(), delivery.delivery_id, attempts) for delivery in some)
                )
            granted += len(expired)
        write_lines(f"granted={granted}")

    run(work)
