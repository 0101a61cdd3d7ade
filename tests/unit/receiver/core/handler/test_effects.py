"""Which statements of a handler count as reads."""

import pytest

from receiver.core.handler.effects import Action, Effect, effect_of
from receiver.core.handler.guard import StatementGuard


def effect(sql):
    return effect_of(StatementGuard("").code_of(sql))


@pytest.mark.parametrize(
    "sql",
    [
        "select 1 from orders",
        "(SELECT balance_of(7))",
        "TABLE orders",
        "WITH paid AS (SELECT 1) UPDATE orders SET n = 1",
        "INSERT INTO invoices SELECT MAX(n) + 1 FROM invoices",
        "INSERT INTO copies TABLE orders",
        "INSERT INTO invoices VALUES ((SELECT MAX(n) FROM numbers))",
        "UPDATE orders SET n = 1 WHERE id IN(SELECT id FROM paid)",
        "UPDATE orders JOIN rates USING (currency) SET total = amount * rate",
        "UPDATE orders o, rates r SET o.total = r.rate",
        "DELETE orders FROM orders JOIN paid USING (id)",
        "DELETE FROM orders USING orders, paid",
        "SET @n = (SELECT MAX(n) FROM invoices)",
        "SELECT state FROM receiver_outbox WHERE operation_key IN (SELECT name FROM orders)",
        "SELECT total FROM receiver_outbox, orders WHERE TRUE",
        "INSERT INTO receiver_outbox SELECT * FROM orders",
    ],
)
def test_reads(sql):
    assert effect(sql).action is Action.READ


@pytest.mark.parametrize(
    ("sql", "action"),
    [
        ("INSERT INTO orders(note) VALUES ('SELECT') -- select", Action.INSERT),
        ("insert ignore `shop`.`orders` (`select`, `table`, table_id) values (1, 2, 3)", Action.INSERT),
        ("REPLACE INTO orders SET selected = 1", Action.INSERT),
        ("INSERT INTO orders VALUES (1) AS new ON DUPLICATE KEY UPDATE n = new.n", Action.INSERT),
        ("UPDATE orders SET a = 1, b = 2", Action.CHANGE),
        ("UPDATE /*+ NO_ICP(o) */ IGNORE shop.orders AS o FORCE INDEX (a, b) SET o.table = 1", Action.CHANGE),
        ("UPDATE`orders`SET n = 1 WHERE id IN (SELECT NULL FROM DUAL WHERE FALSE)", Action.CHANGE),
        ("DELETE FROM orders", Action.CHANGE),
        ("delete from `orders` o where o.id = 1 limit 1;", Action.CHANGE),
    ],
)
def test_writes(sql, action):
    assert effect(sql) == Effect(action, "ORDERS")


@pytest.mark.parametrize("sql", ["SHOW WARNINGS", "DESCRIBE orders", "SELECT DATABASE()", "SELECT @@session.sql_mode"])
def test_questions_about_the_server_see_no_rows(sql):
    assert effect(sql).action is Action.NONE
