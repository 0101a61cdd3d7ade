"""`receiver reprocess --rebuild` leaves each result's rows once, or refuses before it has changed anything."""

import asyncio
import secrets
import shlex
import signal
from contextlib import asynccontextmanager
from datetime import UTC, datetime

import pytest

from receiver.core.handler.call import Handler
from receiver.core.inbox.unchecked import UncheckedStore
from receiver.core.records.body import without_result
from receiver.core.records.schema import metadata
from receiver.core.records.state import advance_pruned_until
from receiver.core.repair.reprocess.report import rebuild_problem
from receiver.testing import make_event
from tests.support.database.admin import session
from tests.support.processes.waiting import DEADLINE_S, eventually, until
from tests.support.receiver.fixtures.database import NAME
from tests.support.receiver.fixtures.process import ReceiverProcess, cancelled_task, message, variables_without_orbit
from tests.support.receiver.handlers import rebuild_handlers
from tests.support.receiver.handlers.rebuild_handlers import TOTALS, adds
from tests.support.wire.events import QUEUE
from toxiproxy import CutBeforeCommit, DropCommitOk, MySQLProxy

MODULE = rebuild_handlers.__name__
SCOPE = {"consumer_name": NAME, "queue_id": QUEUE}
WRONG = 1000
LINES = (
    "CREATE TABLE `lines` (id SERIAL, name VARCHAR(64), FOREIGN KEY (name) REFERENCES totals (name) ON DELETE CASCADE)"
)
long = pytest.mark.long


def words(function="adds", *options, run="one"):
    return ["reprocess", "--run", run, "--handler", f"{MODULE}:{function}", "--yes", "--rebuild", "totals", *options]


async def total(receiver):
    return sum(row["total"] for row in await receiver.sql("SELECT total FROM totals"))


class Shop:
    """Each result commits alone, so that a test can stop a rebuild at any of them."""

    def __init__(self, receiver, ran, gate):
        self.receiver, self.sql, self._ran, self.gate = receiver, receiver.sql, ran, gate
        self.variables = variables_without_orbit(receiver.dsns.admin) | {"RECEIVER_BATCH_SIZE": "1", "GATE": str(gate)}
        self.lane = receiver.lane()

    async def store(self, key, **scope):
        """This ignores a rebuild, as a receiver with only two tables does."""
        scope = SCOPE | scope
        event = make_event(1, key=key, queue_id=scope["queue_id"])
        await UncheckedStore(self.lane, **scope, on_result=Handler(adds)).apply(event)
        return event

    async def run(self, command, **variables):
        return await self._ran.one(*command, variables=self.variables | variables)

    @asynccontextmanager
    async def stopped_at(self, key, **variables):
        async with ReceiverProcess(*words(), variables=self.variables | {"GATE_AT": key} | variables) as process:
            await until(self.gate.exists)
            yield process

    async def problem(self):
        return await rebuild_problem(self.lane, SCOPE)

    async def state(self):
        return await total(self.receiver), await self.problem() is not None

    async def refusal(self, command, **variables):
        """Return the last line of a rebuild that must have changed nothing."""
        answer = await self.run(command, **variables)
        assert (answer.code, await self.state()) == (1, (WRONG, False)), answer
        return answer.said[-1]


@pytest.fixture
async def shop(receiver, ran, tmp_path):
    """Six results, with the keys k0 to k5, and a wrong total."""
    await receiver.sql(TOTALS)
    shop = Shop(receiver, ran, tmp_path / "gate")
    shop.events = [await shop.store(f"k{number}") for number in range(6)]
    await receiver.sql(f"UPDATE totals SET total = {WRONG}")
    return shop


async def test_a_rebuild_is_exact_while_a_receiver_runs(history, api, tmp_path):
    receiver, gate = history.receiver, tmp_path / "gate"
    await receiver.sql(TOTALS)
    variables = history.variables | {"RECEIVER_HANDLER": f"{MODULE}:adds"}
    admin = variables | {"ORBIT_RECEIVER_DSN": receiver.dsns.admin.render(), "RECEIVER_BATCH_SIZE": "1"}

    async def end_tasks(count):
        for _ in range(count):
            await cancelled_task(api)

    async with ReceiverProcess("consume", variables=variables) as running:
        await end_tasks(4)
        await eventually(lambda: total(receiver), lambda found: found == 4)
        (last,) = await receiver.sql(
            "SELECT event->>'$.key' AS name FROM receiver_inbox"
            " ORDER BY accepted_at DESC, event->>'$.task_id' DESC LIMIT 1"
        )
        async with ReceiverProcess(*words(), variables=admin | {"GATE_AT": last["name"], "GATE": str(gate)}) as rebuild:
            await until(gate.exists)
            await end_tasks(3)
            await running.logged(message("database unavailable"))
            async with ReceiverProcess("consume", variables=variables) as started:
                await started.logged(message("consuming"))
                assert (await total(receiver), len(await receiver.inbox())) == (3, 4)
                gate.unlink()
                assert await rebuild.ended() == (0, "processed=4 stale=0 pruned=0\n")
                await eventually(receiver.inbox, lambda rows: len(rows) == 7)
    assert await total(receiver) == 7


async def test_a_result_whose_commit_is_under_way_is_included(shop):
    async with session(shop.receiver.dsns.admin) as storing:
        await shop.store("late", consumer_name="elsewhere")
        await storing.sql("BEGIN")
        await storing.sql("UPDATE receiver_inbox SET consumer_name = %s WHERE consumer_name = 'elsewhere'", NAME)
        running = asyncio.create_task(shop.run(words()))
        await shop.receiver.until_waiting(1)
        await storing.sql("COMMIT")
    assert ((await running).code, await shop.state()) == (0, (7, False))


@pytest.mark.parametrize(("key", "left"), [("k3", 3), pytest.param("k0", WRONG, marks=long)])
async def test_after_a_kill_the_advice_finishes_the_rebuild(shop, key, left):
    async with shop.stopped_at(key) as killed:
        killed.send(signal.SIGKILL)
        assert (await killed.ended())[0] == -signal.SIGKILL
    assert await shop.state() == (left, True)
    command = shlex.split((await shop.problem()).command)[1:]
    assert ((await shop.run(command)).code, await shop.state()) == (0, (6, False))

    await shop.store("later")
    assert ((await shop.run(command)).code, await shop.state()) == (0, (7, False))


@long
async def test_a_trigger_that_is_added_during_an_interruption_is_noticed(shop):
    async with shop.stopped_at("k3") as killed:
        killed.send(signal.SIGKILL)
        await killed.ended()
    await shop.sql("CREATE TRIGGER logs AFTER INSERT ON totals FOR EACH ROW SET @logged = 1")
    assert ((await shop.run(words())).code, await shop.state()) == (1, (3, True))
    await shop.sql("DROP TRIGGER logs")
    assert ((await shop.run(words())).code, await shop.state()) == (0, (6, False))


@long
async def test_an_interruption_names_the_way_out(shop):
    async with shop.stopped_at("k0") as process:
        process.send(signal.SIGINT)
        assert (await process.ended())[0] == 130
    (advice,) = (line.partition("with: receiver ")[2] for line in process.noise if "--abandon" in line)
    assert ((await shop.run(advice.split())).code, await shop.state()) == (0, (WRONG, False))
    assert ((await shop.run(words())).code, await shop.state()) == (0, (6, False))


@long
@pytest.mark.parametrize("fault", [DropCommitOk, CutBeforeCommit])
@pytest.mark.parametrize("nth", [1, 2, 8], ids=["hold", "opening", "end"])
async def test_a_lost_commit_is_settled(shop, fault, nth):
    dsn = shop.receiver.dsns.admin
    async with MySQLProxy(*dsn.hosts[0]) as proxy:
        armed = proxy.arm(fault(nth=nth))
        answer = await shop.run(words(), ORBIT_RECEIVER_DSN=dsn.with_host("127.0.0.1", proxy.port).render())
    assert (armed.fired, answer.code, await shop.state()) == (True, 0, (6, False))


@long
async def test_two_processes_share_a_rebuild(shop):
    async with shop.stopped_at("k0") as one, ReceiverProcess(*words(), variables=shop.variables) as other:
        await shop.receiver.until_waiting(1)
        shop.gate.unlink()
        assert await one.ended() == await other.ended() == (0, "processed=6 stale=0 pruned=0\n")
    assert await shop.state() == (6, False)


async def test_a_function_that_cannot_be_mended_is_abandoned(shop):
    failed = await shop.run(words(), FAIL_AT="k3")
    assert (failed.code, await shop.state()) == (1, (3, True))
    (advice,) = (line.partition("with: receiver ")[2] for line in failed.said if "--abandon" in line)
    assert ((await shop.run(advice.split())).code, await shop.state()) == (0, (3, False))

    await shop.store("later")
    assert ((await shop.run(words())).code, await shop.state()) == (1, (4, False))
    assert ((await shop.run(words(run="two"))).code, await shop.state()) == (0, (7, False))


@long
async def test_only_a_rebuild_of_the_same_tables_takes_over(shop):
    await shop.sql("CREATE TABLE other (id SERIAL)")
    await shop.run(words(), FAIL_AT="k3")
    two = words(run="two")
    for command, variables in (
        ([*two[:-2], "--idempotent"], {}),
        ([*two[:-1], "other"], {}),
        (two, {"FAIL_AT": "k0"}),
    ):
        assert ((await shop.run(command, **variables)).code, await shop.state()) == (1, (3, True))
        assert "--run one" in (await shop.problem()).command
    assert ((await shop.run(two)).code, await shop.state()) == (0, (6, False))
    assert ((await shop.run(words())).code, await shop.state()) == (1, (6, False))


@pytest.mark.parametrize("change", ["stored", pytest.param("deleted", marks=long), pytest.param("pruned", marks=long)])
async def test_a_rebuild_never_finishes_on_an_inbox_that_has_changed(shop, change):
    await shop.run(words(), FAIL_AT="k3")
    if change == "stored":
        await shop.store("meanwhile")
    else:
        await remove(shop, change)
    assert ((await shop.run(words())).code, await shop.problem() is not None) == (1, True)
    if change == "stored":
        assert ((await shop.run(words(run="two"))).code, await shop.state()) == (0, (7, False))


async def remove(shop, how):
    event = shop.events[4]
    if how == "pruned":
        change = "UPDATE receiver_inbox SET event = %s WHERE event_id = %s"
        await shop.sql(change, without_result(event.text), event.event_id)
    else:
        await shop.sql("DELETE FROM receiver_inbox WHERE event_id = %s", event.event_id)
        await shop.lane.run(lambda tx: advance_pruned_until(tx, SCOPE, datetime.now(UTC)), budget_s=DEADLINE_S)


@pytest.mark.parametrize("how", ["deleted", "pruned"])
async def test_a_history_with_holes_is_refused(shop, how):
    await remove(shop, how)
    for options in ((), ("--dry-run",)):
        assert "--idempotent" in await shop.refusal(words("adds", *options))


@long
async def test_a_dry_run_changes_nothing(shop):
    before = await shop.sql("SELECT * FROM receiver_state")
    assert (await shop.run(words("adds", "--dry-run")))[:2] == (0, "would_process=6 stale=0 pruned=0\n")
    assert (await shop.sql("SELECT * FROM receiver_state"), await total(shop.receiver)) == (before, WRONG)


async def test_a_table_that_the_function_does_not_fill_keeps_its_rows(shop):
    assert "totals" in await shop.refusal(words("updates"))
    assert ((await shop.run(words("reads_first"))).code, await shop.state()) == (0, (5, False))


@long
async def test_a_mistyped_name_empties_nothing(shop):
    await shop.refusal(words(), RECEIVER_NAME="mistyped")


async def test_a_function_may_only_write_the_named_tables(shop):
    await shop.sql("CREATE TABLE `lines` (id SERIAL, name VARCHAR(64))")
    assert "lines" in await shop.refusal(words("with_lines"))
    assert await shop.sql("SELECT * FROM `lines`") == []


@pytest.mark.with_features
async def test_a_function_may_submit_no_task(shop):
    assert "submits a task" in await shop.refusal(words("submits"))
    assert await shop.sql("SELECT * FROM receiver_outbox") == []


async def test_a_table_with_a_foreign_key_must_be_rebuilt_too(shop):
    await shop.sql(LINES)
    await shop.sql("INSERT INTO `lines` (name) VALUES ('all')")
    assert "foreign key" in await shop.refusal(words())
    assert len(await shop.sql("SELECT * FROM `lines`")) == 1
    answer = await shop.run(words("with_lines", "--rebuild", "lines"))
    assert (answer.code, await shop.state(), len(await shop.sql("SELECT * FROM `lines`"))) == (0, (6, False), 6)


async def test_a_table_with_a_trigger_is_refused(shop):
    await shop.sql("CREATE TABLE audit (note TEXT)")
    await shop.sql("CREATE TRIGGER logs AFTER UPDATE ON totals FOR EACH ROW INSERT INTO audit VALUES ('it''s new')")
    assert "trigger logs" in await shop.refusal(words("adds", "--rebuild", "audit"))
    await shop.sql("DROP TRIGGER logs")
    assert ((await shop.run(words())).code, await shop.state()) == (0, (6, False))


@pytest.mark.parametrize(
    "statement",
    [
        "UPDATE totals JOIN points SET points.n = points.n + 10",
        "SELECT give_points()",
        pytest.param("WITH one AS (SELECT 1) UPDATE points SET n = n + 10", marks=long),
        pytest.param("UPDATE elsewhere.totals SET total = 10", marks=long),
    ],
)
async def test_a_write_that_could_reach_another_table_is_refused(shop, statement):
    await shop.sql("CREATE TABLE points SELECT 30 AS n")
    await shop.sql(
        "CREATE FUNCTION give_points() RETURNS INT DETERMINISTIC BEGIN UPDATE points SET n = n + 10; RETURN 1; END"
    )
    try:
        assert "NotAllowed" in await shop.refusal(words("adds_and_runs"), STATEMENT=statement)
    finally:
        await shop.sql("DROP FUNCTION give_points")
    assert await shop.sql("SELECT n FROM points") == [{"n": 30}]


async def test_rows_are_only_deleted_with_consent(shop):
    await shop.sql("INSERT INTO totals VALUES ('opening balance', 0)")
    assert "2 of totals" in await shop.refusal([word for word in words() if word != "--yes"])


@pytest.mark.parametrize("parent", ["`lines` (id)", pytest.param("totals (id)", marks=long)])
async def test_tables_can_refer_to_themselves_and_each_other(shop, parent):
    await shop.sql(LINES.replace(" ON DELETE CASCADE", ""))
    await shop.sql("INSERT INTO `lines` (name) VALUES ('all')")
    await shop.sql("ALTER TABLE totals ADD id SERIAL, ADD parent BIGINT UNSIGNED")
    await shop.sql(f"ALTER TABLE totals ADD FOREIGN KEY (parent) REFERENCES {parent}")
    await shop.sql("UPDATE totals SET parent = 1")
    answer = await shop.run(words("with_lines", "--rebuild", "lines"))
    assert (answer.code, await shop.state(), len(await shop.sql("SELECT * FROM `lines`"))) == (0, (6, False), 6)


async def test_an_account_that_does_not_see_all_tables_is_refused(shop):
    await shop.sql(LINES)
    await shop.sql("INSERT INTO `lines` (name) VALUES ('all')")
    dsn = shop.receiver.dsns.admin.with_account(f"u{secrets.token_hex(8)}", "password")
    await shop.sql(f"CREATE USER {dsn.user} IDENTIFIED BY 'password'")
    for table in ("totals", *metadata.tables):
        await shop.sql(f"GRANT SELECT, INSERT, UPDATE, DELETE, TRIGGER ON `{table}` TO {dsn.user}")
    await shop.sql((await shop.refusal(words(), ORBIT_RECEIVER_DSN=dsn.render())).partition("run: ")[2])
    assert "foreign key" in await shop.refusal(words(), ORBIT_RECEIVER_DSN=dsn.render())
    await shop.sql(f"DROP USER {dsn.user}")


@pytest.mark.with_features
async def test_a_correction_may_not_repeat_a_task_without_a_key(shop):
    answer = await shop.run(["reprocess", "--run", "one", "--handler", f"{MODULE}:mails", "--idempotent"])
    assert (answer.code, "NotDerivable" in answer.said[-1]) == (1, True)
    assert await shop.sql("SELECT * FROM receiver_outbox") == []


@long
@pytest.mark.parametrize("table", ["absent", "receiver_task_views", "a_view", "old", "odd`%s$name"])
async def test_only_a_transactional_table_of_the_application_is_emptied(shop, table):
    await shop.sql("CREATE VIEW a_view AS SELECT * FROM totals")
    await shop.sql("CREATE TABLE old (id INT) ENGINE = MyISAM")
    assert table in await shop.refusal(words("adds", "--rebuild", table))


async def test_the_advised_grant_lets_the_receivers_account_rebuild(shop):
    usual = {"ORBIT_RECEIVER_DSN": shop.receiver.dsns.run.render()}
    await shop.sql((await shop.refusal(words(), **usual)).partition("run: ")[2])
    assert ((await shop.run(words(), **usual)).code, await shop.state()) == (0, (6, False))


async def test_another_queue_with_the_same_handler_must_be_ruled_out(shop):
    other_queue = "e" * 32
    await shop.store("other", queue_id=other_queue)
    await shop.sql(f"UPDATE totals SET total = {WRONG}")
    for name, value in (("database_id", "1"), ("configured_handler", f"{MODULE}:adds")):
        await shop.sql("INSERT INTO receiver_state VALUES (%s, %s, %s, %s, NOW())", NAME, other_queue, name, value)
    assert other_queue in await shop.refusal(words())
    assert ((await shop.run(words("adds", "--only-this-receiver"))).code, await shop.state()) == (0, (6, False))
