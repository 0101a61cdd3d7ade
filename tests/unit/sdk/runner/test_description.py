"""A worker's description is one that a node accepts, whatever the names are."""

import os
import socket

from orbit.protocol.limits import Limits
from orbit.protocol.worker.frames import Capability, Description
from orbit.sdk.runner.description import describe


def kind(number):
    return Capability(handler=f"{number:0128}", handler_version="v" * 64, payload_version="v" * 64)


def test_a_worker_without_a_name_is_called_by_its_host_and_pid():
    assert describe(None, {}, Limits()).name == f"{socket.gethostname()}:{os.getpid()}"


def test_names_that_the_protocol_cannot_carry_are_cut_or_left_out(caplog):
    described = describe("\udcff" + "名" * 300, {kind(0): "q" * 256, kind(1): "邮件"}, Limits())
    assert Description.parse(described.to_body(), "body") == described
    assert (described.name, [one.name for one in described.queue_names]) == ("?" + "名" * 254, ["邮件"])
    assert len(caplog.records) == 1


def test_queue_names_that_do_not_fit_into_a_frame_are_left_out():
    assert len(describe("w", {kind(one): f"{one:64}" for one in range(1000)}, Limits()).queue_names) == 1000
    assert describe("w", {kind(one): f"{one:255}" for one in range(1000)}, Limits()).queue_names == ()
