"""An end of any size is packed into results, and nothing of it is lost."""

import json
import random
from collections import Counter

import pytest
from msgspec import Raw

from orbit.protocol.json.values import new_id
from receiver.celery.messages.conversion import ANY_WORKER_VERSION, PAYLOAD_VERSION, REFERENCE_FIELD, Submission
from receiver.celery.results import packing
from receiver.celery.sending import writing
from receiver.celery.sending.collecting import CollectedTask, OutcomeCollector
from receiver.flows.outcome import BackendState, MemberReport
from receiver.flows.records.results import rows as results

HEADERS = {"task": "work", "id": "own"}
KIB = 1024


def sent(body, chord=None):
    message = {"headers": {"task": "step", "id": new_id()}, "queue": "celery", "body": body}
    task = Submission("step", Raw(json.dumps(message).encode()), new_id(), {"payload_version": PAYLOAD_VERSION})
    return CollectedTask(task, writing.build_rows(task), is_successor=False, chord=chord)


def random_end(chance):
    def text():
        """Quotes and backslashes grow with each level of JSON."""
        return chance.choice(['"', "\\", "x"]) * int(2 ** chance.uniform(0, 19))

    collector = OutcomeCollector(new_id(), "own", closed=["closed"])
    for name in ["own", *map(str, range(chance.choice([0, 1, 5])))]:
        collector.states[name] = BackendState(name, "SUCCESS", "{" + text(), 1)
        collector.members.append(MemberReport("chord", name, succeeded=True))
    for number in range(chance.choice([0, 1, 2, 8])):
        collector.sent.append(sent(text(), chance.choice([None, None, f"chord-{number}"])))
    return collector


def unpacked(packed, seen=lambda level, ends, chord: None):
    """Follow the carriers. Return all that is written in the end, and the number of their levels."""
    rows = [values for writes in packed.before for _, values in writes]
    pieces = {(row["id"], row["part"]): row["content"] for row in rows if "id" in row}
    found, ends, levels = Counter(), [packed.end], -1

    def message_of(step):
        message = json.loads(step.request)["payload"]
        if REFERENCE_FIELD not in message:
            return message
        return json.loads(
            "".join(row["content"] for row in rows if row.get("sha256") == message[REFERENCE_FIELD]["sha256"])
        )

    while ends:
        carried, levels = [], levels + 1
        for end in ends:
            assert packing.encoded_size(end) <= packing.AVAILABLE_BYTES + KIB
            for state in end.states:
                whole = "".join(pieces[state.id, part] for part in results.referenced_parts(state.content))
                found["state", state.id, whole or state.content] += 1
            found.update(("member", member.id) for member in end.members)
            for chord, step in [*((one.id, one.step) for one in end.chords), *((None, one) for one in end.steps)]:
                if (message := message_of(step))["queue"] == ANY_WORKER_VERSION:
                    carried.append(packing.unpack_carried_part(message["end"]))
                else:
                    found["step", step.key, chord, message["body"]] += 1
                    seen(levels, len(ends), chord)
        ends = carried
    return found, levels


def contents_of(collector):
    return Counter(
        [
            *(("state", one.id, one.content) for one in collector.states.values()),
            *(("member", one.id) for one in collector.members),
            *(("step", one.task.key, one.chord, json.loads(bytes(one.task.payload))["body"]) for one in collector.sent),
        ]
    )


@pytest.mark.parametrize("seed", range(30))
def test_an_end_fits_and_loses_nothing(seed):
    chance = random.Random(seed)
    collector, room = random_end(chance), chance.choice([packing.AVAILABLE_BYTES, 20 * KIB, 1800])
    packed = packing.pack(collector, HEADERS, room)
    is_whole = unpacked(packed)[0] == contents_of(collector)  # a difference would be too long to print
    assert (is_whole, packing.encoded_size(packed.end) <= room) == (True, True)
    # These must commit with the result itself.
    assert (packed.end.states[0].id, packed.end.members[0].id, packed.end.closed) == ("own", "own", ["closed"])


@pytest.mark.parametrize("room", [1800, 0])
def test_carriers_can_need_a_carrier(room):
    """Packing also comes to an end if nothing can fit."""
    collector = OutcomeCollector(new_id(), "own", sent=[sent("x" * 50 * KIB) for _ in range(20)])
    found, levels = unpacked(packing.pack(collector, HEADERS, room))
    assert (found == contents_of(collector), levels >= 2) == (True, True)


@pytest.mark.parametrize("chords", [1, 12])
def test_no_member_can_be_sent_before_its_chord(chords):
    """Carriers of one level arrive in any order."""
    members = [sent("x" * 50 * KIB) for _ in range(20)]
    collector = OutcomeCollector(
        new_id(), "own", sent=[*(sent("x" * 50 * KIB, str(one)) for one in range(chords)), *members]
    )
    places = {True: [], False: []}
    packed = packing.pack(collector, HEADERS, packing.AVAILABLE_BYTES)
    found, _ = unpacked(packed, lambda level, ends, chord: places[chord is not None].append((level, ends)))
    assert found == contents_of(collector)
    assert max(places[True]) <= min(places[False])
    assert {ends for _, ends in places[True]} == {1}
