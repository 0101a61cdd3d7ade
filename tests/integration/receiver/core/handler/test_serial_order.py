"""Random handlers run in two receivers at once, and their rows must be those of some serial run.

A *program* is a list of steps. Each step exists twice: as a handler's code, and as what it does to a model of the rows.
"""

import asyncio
from copy import deepcopy
from itertools import count, permutations
from random import Random
from typing import NamedTuple

import pytest

from tests.support.receiver.fixtures.notes_table import event_of

RESULTS = 6
KEYS = 0, 1
MODULUS = 1_000_003
TABLES = {
    "counters": "k INT PRIMARY KEY, n BIGINT",
    "accounts": "k INT PRIMARY KEY, n BIGINT",
    "items": "id BINARY(16) PRIMARY KEY, k INT, n BIGINT, KEY (k)",
    "journal": "k INT, n BIGINT",
}
ADD_ITEM = "INSERT INTO items VALUES (RANDOM_BYTES(16), :k, :n)"


def mix(old, new):
    """The order of two such changes shows in their result."""
    return (old * 31 + new) % MODULUS


class Step(NamedTuple):
    k: int
    n: int

    @property
    def values(self):
        return {"k": self.k, "n": self.n}

    def items(self, rows):
        return [n for k, n in rows["items"] if k == self.k]


class Add(Step):
    SQL = f"UPDATE counters SET n = (n * 31 + :n) MOD {MODULUS} WHERE k = :k"

    async def run(self, tx):
        await tx.execute(self.SQL, self.values)

    def model(self, rows):
        rows["counters"][self.k] = mix(rows["counters"][self.k], self.n)


class AddLater(Add):
    async def run(self, tx):
        tx.execute_later(self.SQL, self.values)


class Record(Step):
    async def run(self, tx):
        await tx.execute("INSERT INTO journal VALUES (:k, :n)", self.values)

    def model(self, rows):
        rows["journal"].append((self.k, self.n))


class LoadAndSave(Step):
    table = "counters"

    async def run(self, tx):
        ((old,),) = await tx.fetch(f"SELECT n FROM {self.table} WHERE k = :k", {"k": self.k})
        await tx.execute(f"UPDATE {self.table} SET n = :n WHERE k = :k", {"k": self.k, "n": mix(old, self.n)})

    def model(self, rows):
        rows[self.table][self.k] = mix(rows[self.table][self.k], self.n)


class LoadAndSaveAccount(LoadAndSave):
    table = "accounts"


class GetOrCreate(Step):
    async def run(self, tx):
        if not await tx.fetch("SELECT 1 FROM items WHERE k = :k FOR UPDATE", {"k": self.k}):
            await tx.execute(ADD_ITEM, self.values)

    def model(self, rows):
        if not self.items(rows):
            rows["items"].append((self.k, self.n))


class UpdateOrInsert(Step):
    async def run(self, tx):
        if not await tx.execute("UPDATE items SET n = :n WHERE k = :k", self.values):
            await tx.execute(ADD_ITEM, self.values)

    def model(self, rows):
        others = [item for item in rows["items"] if item[0] != self.k]
        rows["items"] = others + [(self.k, self.n)] * max(1, len(self.items(rows)))


class Replace(Step):
    async def run(self, tx):
        tx.execute_later("DELETE FROM items WHERE k = :k", {"k": self.k})
        tx.execute_later(ADD_ITEM, self.values)

    def model(self, rows):
        rows["items"] = [item for item in rows["items"] if item[0] != self.k] + [(self.k, self.n)]


class Number(Step):
    async def run(self, tx):
        await tx.execute("INSERT INTO journal SELECT :k, COUNT(*) FROM journal", {"k": self.k})

    def model(self, rows):
        rows["journal"].append((self.k, len(rows["journal"])))


class Lock(Step):
    async def run(self, tx):
        await tx.lock(f"account:{self.k}")

    def model(self, rows):
        pass


class Savepoint(NamedTuple):
    step: Step
    is_undone: bool

    async def run(self, tx):
        savepoint = await tx.connection.begin_nested()
        await self.step.run(tx)
        await (savepoint.rollback() if self.is_undone else savepoint.commit())

    def model(self, rows):
        if not self.is_undone:
            self.step.model(rows)


WRITES = Add, AddLater, Record
ALL = *WRITES, LoadAndSave, LoadAndSaveAccount, GetOrCreate, UpdateOrInsert, Replace, Number


def draw_program(dice, suffix):
    """Return a type of task, and its steps. Some types hide which kind of program they have."""

    def steps(kinds):
        drawn = [dice.choice(kinds)(dice.choice(KEYS), dice.randrange(1000)) for _ in range(dice.randint(1, 3))]
        return [Savepoint(step, dice.random() < 0.5) if dice.random() < 0.2 else step for step in drawn]

    account = dice.choice(KEYS), dice.randrange(1000)
    kind, program = dice.choice(
        [
            ("writes", steps(WRITES)),
            ("anything", steps(ALL)),
            ("anything", steps(ALL)),
            ("named", [Lock(*account), LoadAndSaveAccount(*account), *steps(WRITES)]),
            ("named_too_late", [LoadAndSaveAccount(*account), Lock(*account), *steps(WRITES)]),
        ]
    )
    return f"{kind if dice.random() < 0.6 else 'hidden'}.{suffix}", program


def comparable(rows):
    return {name: table if isinstance(table, dict) else sorted(table) for name, table in rows.items()}


def serial_outcomes(start, programs):
    for order in permutations(programs):
        rows = deepcopy(start)
        for program in order:
            for step in program:
                step.model(rows)
        yield comparable(rows)


async def read_rows(receiver):
    rows = {name: [tuple(row.values()) for row in await receiver.sql(f"SELECT k, n FROM {name}")] for name in TABLES}
    return rows | {name: dict(rows[name]) for name in ("counters", "accounts")}


@pytest.mark.older_mysql
@pytest.mark.parametrize(
    "seeds", [range(12), pytest.param(range(12, 200), marks=pytest.mark.long)], ids=["few", "many"]
)
@pytest.mark.timeout(600)
async def test_the_rows_are_those_of_a_serial_run(receiver, seeds):
    for name, columns in TABLES.items():
        await receiver.sql(f"CREATE TABLE {name} ({columns})")
    for name in ("counters", "accounts"):
        await receiver.sql(f"INSERT INTO {name} VALUES (0, 0), (1, 0)")
    programs, numbers = {}, count(1)

    async def handler(tx, event):
        for step in programs[event.event_id]:
            await step.run(tx)

    async def store(queue, kind, program):
        event = event_of(next(numbers), handler=kind)
        programs[event.event_id] = program
        await queue.apply(event)

    queues = [receiver.queue(handler, dsn=receiver.dsns.admin) for _ in range(2)]
    for seed in seeds:
        dice = Random(seed)
        drawn = [draw_program(dice, suffix=seed) for _ in range(RESULTS)]
        if dice.random() < 0.7:  # both receivers then take each type for one that only writes
            await asyncio.gather(*(store(queue, kind, []) for queue in queues for kind in {kind for kind, _ in drawn}))
        await receiver.sql("DELETE FROM items WHERE k = %s", dice.choice(KEYS))
        await receiver.sql("DELETE FROM journal")
        start = await read_rows(receiver)

        await asyncio.gather(*(store(queues[number % 2], *result) for number, result in enumerate(drawn)))

        outcomes = serial_outcomes(start, [program for _, program in drawn])
        assert comparable(await read_rows(receiver)) in outcomes, f"seed {seed}: {drawn}"
