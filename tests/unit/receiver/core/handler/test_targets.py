"""Which table a statement of a handler writes."""

import pytest

from receiver.core.handler.sql.guard import StatementGuard
from receiver.core.handler.sql.targets import written_table


def table_of(sql):
    return written_table(StatementGuard("").code_of(sql))


@pytest.mark.parametrize(
    "sql",
    [
        "INSERT INTO orders(note) VALUES ('SELECT') -- select",
        "insert ignore `shop`.`orders` (`select`, `table`, table_id) values (1, 2, 3)",
        "REPLACE INTO orders SET selected = 1",
        "UPDATE /*+ NO_ICP(o) */ IGNORE shop.orders AS o FORCE INDEX (a, b) SET o.table = 1",
        "UPDATE`orders`SET n = 1 WHERE id IN (SELECT id FROM paid)",
        "delete from `orders` o where o.id = 1 limit 1;",
    ],
)
def test_a_write_of_one_table(sql):
    assert table_of(sql).table == "ORDERS"


@pytest.mark.parametrize(
    "sql",
    [
        "select 1 from orders",
        "WITH paid AS (SELECT 1) UPDATE orders SET n = 1",
        "UPDATE orders JOIN rates USING (currency) SET total = amount * rate",
        "DELETE FROM orders USING orders, paid",
    ],
)
def test_a_query_or_a_join_has_no_single_target(sql):
    assert table_of(sql) is None
