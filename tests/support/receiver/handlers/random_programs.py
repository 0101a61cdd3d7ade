"""A handler whose statements are drawn from each result's key, and the same statements for a plain loop.

The order of any two programs that touch the same rows shows in these rows.
"""

from random import Random
from typing import NamedTuple

from receiver import Router
from receiver.core.inbox.attempts import attempt_of

ACCOUNTS = range(3)
TYPES = ("writes", "queues", "batch", "anything", "named", "transfer")
TABLES = {
    "accounts": "id INT PRIMARY KEY, n BIGINT NOT NULL",
    "addresses": "account INT, name VARCHAR(40), is_default BOOL, PRIMARY KEY (account, name)",
    "invoices": "name VARCHAR(40) PRIMARY KEY, number INT",
}
SCHEMA = (
    *(f"CREATE TABLE {name} ({columns})" for name, columns in TABLES.items()),
    "CREATE TABLE applied (position INT AUTO_INCREMENT PRIMARY KEY, name VARCHAR(40) UNIQUE)",
    (
        "CREATE TRIGGER numbering BEFORE INSERT ON invoices FOR EACH ROW"
        " SET NEW.number = (SELECT COALESCE(MAX(number), 0) + 1 FROM invoices)"
    ),
    f"INSERT INTO accounts VALUES {', '.join(f'({account}, 0)' for account in ACCOUNTS)}",
)


class Program(NamedTuple):
    """`accounts` are those that it locks first. Without any, it may touch all rows."""

    statements: list[str]
    accounts: list[int]
    fails_first: bool

    def conflicts_with(self, other):
        return not (self.accounts and other.accounts) or bool(set(self.accounts) & set(other.accounts))


def _mix(_, account, number):
    return [f"UPDATE accounts SET n = (n * 31 + {number}) MOD 1000003 WHERE id = {account}"]


def _new_default(key, account, _):
    return [
        f"INSERT IGNORE INTO addresses VALUES ({account}, '{key}', TRUE)",
        f"UPDATE addresses SET is_default = FALSE WHERE account = {account} AND name <> '{key}'",
    ]


def _invoice(key, *_):
    return [f"INSERT IGNORE INTO invoices (name) VALUES ('{key}')"]


def _load_and_save(_, account, number):
    """The next statement gets the answer as {loaded}."""
    return [
        f"SELECT n FROM accounts WHERE id = {account}",
        f"UPDATE accounts SET n = ({{loaded}} * 37 + {number}) MOD 1000003 WHERE id = {account}",
    ]


def _undone(*arguments):
    return ["SAVEPOINT maybe", *_mix(*arguments), "ROLLBACK TO maybe"]


def program_of(kind, key):
    dice = Random(key)
    accounts = dice.sample(ACCOUNTS, {"named": 1, "transfer": 2}.get(kind, 0))
    steps = [_mix, _new_default]
    steps += [] if accounts else [_invoice]
    steps += [_load_and_save, _undone] if accounts or kind == "anything" else []
    statements = [f"INSERT INTO applied (name) VALUES ('{key}')"]
    for _ in range(dice.randint(1, 3)):
        statements += dice.choice(steps)(key, dice.choice(accounts or ACCOUNTS), dice.randrange(1000))
    return Program(statements, accounts, fails_first=dice.random() < 0.03)


def run(program, fetch, execute):
    loaded = None
    for statement in program.statements:
        if statement.startswith("SELECT"):
            ((loaded,),) = fetch(statement)
        else:
            execute(statement.format(loaded=loaded))


results = Router()


@results.on("writes", "queues", "anything", "named", "transfer")
def on_result(transaction, event):
    program = program_of(event.handler, event.key)
    if program.accounts:
        spelling = Random(event.key).choice(["account", "Account", "ÁCCOUNT"])
        transaction.lock(*(f"{spelling} {account}" for account in program.accounts))
    run(program, transaction.fetch, transaction.execute_later if event.handler == "queues" else transaction.execute)
    if program.fails_first and attempt_of(event.event_id) == 1:
        raise LookupError


@results.on("batch", batch=True)
def on_results(transaction, events):
    for event in events:
        on_result(transaction, event)
