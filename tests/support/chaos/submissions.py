"""Faults at task.submit, which `receiver work` sends while it has a free slot. Its answer brings a started task."""

from __future__ import annotations

import signal
from functools import partial
from types import MappingProxyType
from typing import TYPE_CHECKING, Final

from receiver.outbox.sending import OFFER_TIMEOUT_S
from tests.support.chaos.faults import FIRE_S, at_frame
from tests.support.chaos.world import NODES
from toxiproxy import CutAtFrame, DropFrame, HoldFrame, RepeatFrame

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from tests.support.chaos.faults import Cause
    from tests.support.chaos.schedule import Planned
    from tests.support.chaos.world import World
    from toxiproxy import Fault

EVERY_S: Final = 7.0
_SUBMIT: Final = "task.submit"


async def at_submission(make: Callable[[Planned], Fault], world: World, planned: Planned) -> None:
    """A fault of a WebSocket relay that such requests pass."""
    await at_frame(make, world, _for_new_node(world, planned))


async def lose_two_answers(world: World, planned: Planned) -> None:
    """The worker asks what its submission has started, and that answer is lost too."""
    planned = _for_new_node(world, planned)
    node = planned.target % NODES
    with world.hitting(world.members_of(node), lingers=True):
        recall = world.relays[node].arm(CutAtFrame("ack", answers="task.recall"))
        # Another fault can end the worker before it asks.
        while not recall.fired:
            await world.relays[node].arm(CutAtFrame("ack", answers=_SUBMIT)).wait(FIRE_S)


async def kill_before_the_answer(world: World, _: Planned) -> None:
    """A worker dies with a task that it has started and not heard of, and whose row it has not marked."""
    number = 1 if world.release is None else 0  # the only member that sends such requests to the node of its number
    member = world.members[number]
    async with member.busy:
        process = await member.consuming()
        with world.hitting([number]):
            await world.relays[number].arm(DropFrame("ack", answers=_SUBMIT)).wait(FIRE_S)
            world.kill(process)
            code = await member.ended(process)
    assert code == -signal.SIGKILL, f"the receiver ended with {code}: {process.noise}"


def _for_new_node(world: World, planned: Planned) -> Planned:
    """The second node can have the code of a release, which gets no such request."""
    return planned if world.release is None else planned._replace(target=0)


_FRAMES: Final[Mapping[str, Callable[[Planned], Fault]]] = {
    f"lose the answer to {_SUBMIT}": lambda _: DropFrame("ack", answers=_SUBMIT),
    f"hold the answer to {_SUBMIT} until the task is sent again": lambda planned: HoldFrame(
        "ack", answers=_SUBMIT, until=OFFER_TIMEOUT_S + planned.lasts_s
    ),
    f"cut before {_SUBMIT}": lambda _: CutAtFrame(_SUBMIT, direction="client", when="before"),
    f"cut after {_SUBMIT}": lambda _: CutAtFrame(_SUBMIT, direction="client", when="after"),
    f"repeat {_SUBMIT}": lambda _: RepeatFrame(_SUBMIT, "client"),
}

CATALOGUE: Final[Mapping[str, Cause]] = MappingProxyType(
    {
        **{name: partial(at_submission, make) for name, make in _FRAMES.items()},
        f"lose the answers to {_SUBMIT} and task.recall": lose_two_answers,
        f"kill a receiver before the answer to {_SUBMIT} arrives": kill_before_the_answer,
    }
)
