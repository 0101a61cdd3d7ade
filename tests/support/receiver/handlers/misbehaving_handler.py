"""A handler that counts a result, and then raises, hangs or runs bad SQL, as the table `moods` says for the task."""

import asyncio

from tests.support.receiver.handlers import shop_handler

TABLES = (
    shop_handler.TABLE,
    "CREATE TABLE moods (task_id CHAR(32) PRIMARY KEY, mood VARCHAR(32) NOT NULL)",
    "CREATE TABLE counters (id INT PRIMARY KEY, n INT NOT NULL)",
    "INSERT INTO counters VALUES (0, 0), (1, 0)",
    "CREATE TABLE items (counter INT, FOREIGN KEY (counter) REFERENCES counters (id))",
    "CREATE TABLE guarded (id INT)",
    "CREATE TRIGGER guard BEFORE INSERT ON guarded FOR EACH ROW SIGNAL SQLSTATE '45000' SET MESSAGE_TEXT = 'secret'",
)
STATEMENTS = {
    "foreign key": "INSERT INTO items VALUES (7)",
    "signal": "INSERT INTO guarded VALUES (1)",
    "refused": "COMMIT",
    "slow": "SELECT SLEEP(0.3)",
    "slow on a hot row": "UPDATE counters SET n = n + 1 + SLEEP(1) WHERE id = 0",
    "very slow": "SELECT SLEEP(4)",
    # One long SLEEP would notice that its client has gone, unlike real work.
    "hangs in SQL": "WITH RECURSIVE r (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM r WHERE n < 600)"
    " SELECT SUM(SLEEP(0.1)) FROM r",
}
_failed = set()


async def on_result(transaction, event):
    await shop_handler.on_result(transaction, event)
    for (mood,) in await transaction.fetch("SELECT mood FROM moods WHERE task_id = :id", {"id": event.task_id}):
        if mood == "raises":
            raise KeyError("secret")
        if mood == "fails once":
            if event.task_id in _failed:
                return
            _failed.add(event.task_id)
            raise LookupError
        if mood == "hangs":
            await asyncio.Event().wait()
        await transaction.execute(STATEMENTS[mood])
