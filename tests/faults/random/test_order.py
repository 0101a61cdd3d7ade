"""Random handlers run in two receivers on two nodes while things fail. Their rows equal those of a plain loop."""

import asyncio
import signal
from collections import Counter
from contextlib import AsyncExitStack, closing
from random import Random

import pymysql
import pytest

from tests.support.platform.deliveries import end_leases
from tests.support.platform.nodes import Api, running_node
from tests.support.processes.waiting import eventually
from tests.support.receiver.fixtures.process import (
    WAIT_S,
    ReceiverProcess,
    deliveries,
    message,
    receiver_variables,
    subscribe,
)
from tests.support.receiver.handlers import random_programs
from tests.support.receiver.handlers.random_programs import SCHEMA, TABLES, TYPES, program_of
from toxiproxy import MySQLProxy
from toxiproxy.common.faults import CutBeforeCommit, DropCommitOk

BURST = 40
FAULTS = ("kill", "freeze", "commit_lost", "answer_lost", "deploy")


class Fleet:
    """Two receivers, each on its own node. Results arise on both."""

    def __init__(self, stack, receiver, proxy, platform_dsn, subscription_id, apis, variables):
        self._stack, self._receiver, self._proxy = stack, receiver, proxy
        self._platform_dsn, self._subscription_id = platform_dsn, subscription_id
        self._apis, self._variables = apis, variables
        self.processes = {}
        self.programs = {}
        """The type and the key of each task, by its id."""

    async def start(self, number):
        process = ReceiverProcess("consume", variables=self._variables[number])
        self.processes[number] = await self._stack.enter_async_context(process)
        await process.logged(message("consuming"))

    async def submit(self, dice):
        """Return tasks that have no result yet. Runs of one type make batches."""
        kinds = [kind for kind in dice.choices(TYPES, k=BURST) for _ in range(dice.choice([1, 1, 5]))][:BURST]
        keys = [f"{dice.getrandbits(64):x}" for _ in kinds]
        api = self._apis[0]
        verdicts = await api.submit_many(
            *((key, api.task(handler=kind)) for key, kind in zip(keys, kinds, strict=True))
        )
        task_ids = [verdict["accepted"]["task"]["task_id"] for verdict in verdicts]
        self.programs |= zip(task_ids, zip(kinds, keys, strict=True), strict=True)
        return task_ids

    async def finish(self, task_ids, dice):
        for task_id in task_ids:
            assert (await dice.choice(self._apis).cancel(task_id)).status_code == 200

    async def until_stored(self):
        async def count():
            return (await self._receiver.sql("SELECT COUNT(*) AS n FROM applied"))[0]["n"]

        await eventually(count, lambda stored: stored == len(self.programs), within_s=4 * WAIT_S)

    async def _signal_amid_work(self, which, task_ids, dice):
        """Return the number of the receiver that has got the signal while it held results."""
        logged = {number: len(process.log) for number, process in self.processes.items()}
        async with self._receiver.locked_turn():
            await self.finish(task_ids, dice)

        def active():
            news = {number: process.log[logged[number] :] for number, process in self.processes.items()}
            return [number for number, lines in news.items() if any(map(message("event applied"), lines))]

        (number, *_) = await eventually(lambda: asyncio.sleep(0, active()))
        self.processes[number].send(which)
        return number

    async def kill(self, task_ids, dice):
        number = await self._signal_amid_work(signal.SIGKILL, task_ids, dice)
        await self.processes[number].ended()
        await self.start(number)
        await end_leases(self._platform_dsn, self._subscription_id)

    async def freeze(self, task_ids, dice):
        """The frozen one goes on with what it holds, after the other has taken that over."""
        number = await self._signal_amid_work(signal.SIGSTOP, task_ids, dice)
        await end_leases(self._platform_dsn, self._subscription_id)
        await self.finish(await self.submit(dice), dice)
        self.processes[number].send(signal.SIGCONT)

    async def deploy(self, task_ids, dice):
        first = await self._signal_amid_work(signal.SIGTERM, task_ids, dice)
        assert await self.processes[first].ended() == (0, "")
        await self.start(first)
        self.processes[1 - first].send(signal.SIGTERM)
        assert await self.processes[1 - first].ended() == (0, "")
        await self.start(1 - first)

    async def commit_lost(self, task_ids, dice, fault=CutBeforeCommit):
        await self.finish(task_ids[:10], dice)
        armed = self._proxy.arm(fault())
        await self.finish(task_ids[10:], dice)
        await armed.wait(WAIT_S)

    async def answer_lost(self, task_ids, dice):
        await self.commit_lost(task_ids, dice, DropCommitOk)


def expected_order(in_orbit, failed, applied, program):
    """Orbit's order, in which each failed result follows those that it needs and that were stored before it."""
    position = {key: number for number, key in enumerate(applied)}
    order = [key for key in in_orbit if key not in failed]
    for key in sorted(failed, key=position.get):
        is_before = [position[other] < position[key] and program[key].conflicts_with(program[other]) for other in order]
        order.insert(max((index for index, found in enumerate(is_before, 1) if found), default=0), key)
    return order


def rows_after_plain_loop(dsn, programs):
    """Return the receiver's rows, and those that the programs leave on new tables."""
    (host, port), *_ = dsn.hosts
    connection = pymysql.connect(host=host, port=port, user=dsn.user, password=dsn.password, database=dsn.database)
    with closing(connection), connection.cursor() as cursor:

        def fetch(statement):
            cursor.execute(statement)
            return cursor.fetchall()

        found = {table: fetch(f"SELECT * FROM {table} ORDER BY 1, 2") for table in TABLES}
        cursor.execute(f"DROP TABLE applied, {', '.join(TABLES)}")
        for statement in SCHEMA:
            cursor.execute(statement)
        for program in programs:
            random_programs.run(program, fetch, cursor.execute)
        return found, {table: fetch(f"SELECT * FROM {table} ORDER BY 1, 2") for table in TABLES}


@pytest.mark.timeout(600)
@pytest.mark.parametrize("seed", [1, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(2, 7))])
async def test_the_rows_are_those_of_a_plain_loop(tmp_path, receiver, node, credentials, api, platform_dsn, seed):
    dice, subscription_id = Random(seed), await subscribe(api)
    for statement in SCHEMA:
        await receiver.sql(statement)
    async with AsyncExitStack() as stack:
        other = await stack.enter_async_context(running_node(platform_dsn))
        apis = [api, await stack.enter_async_context(Api(other.base_url, credentials))]
        proxy = await stack.enter_async_context(MySQLProxy(*receiver.dsns.admin.hosts[0]))
        given = {"credentials": credentials, "subscription_id": subscription_id}
        variables = [
            receiver_variables(tmp_path, url=url, dsn=receiver.dsns.admin.with_host("127.0.0.1", proxy.port), **given)
            | {"RECEIVER_HANDLER": f"{random_programs.__name__}:results"}
            for url in (node.base_url, other.base_url)
        ]
        fleet = Fleet(stack, receiver, proxy, platform_dsn, subscription_id, apis, variables)
        await fleet.finish(await fleet.submit(dice), dice)
        await asyncio.gather(fleet.start(0), fleet.start(1))
        for fault in dice.sample(FAULTS, len(FAULTS)):
            await getattr(fleet, fault)(await fleet.submit(dice), dice)
        await fleet.until_stored()

    rows = sorted(await deliveries(platform_dsn, subscription_id), key=lambda row: row["delivery_no"])
    key_of = {task_id: key for task_id, (_, key) in fleet.programs.items()}
    program = {key: program_of(kind, key) for kind, key in fleet.programs.values()}
    failed = {key for key in program if program[key].fails_first}
    # A call that was frozen for longer than its time limit has failed too.
    failed |= {key_of[row["task_id"]] for row in rows if "TimeoutError" in (row["cause"] or "")}
    applied = [row["name"] for row in await receiver.sql("SELECT name FROM applied ORDER BY position")]
    order = expected_order([key_of[row["task_id"]] for row in rows], failed, applied, program)
    found, expected = await asyncio.to_thread(rows_after_plain_loop, receiver.dsns.admin, map(program.get, order))
    assert found == expected
    assert Counter(row["attempts"] > 1 and not row["cause"] for row in rows)[True], "some leases have ended"
