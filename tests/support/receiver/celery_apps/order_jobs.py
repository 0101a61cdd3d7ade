"""A shop on Celery, whose rows depend on the order in which its `exactly_once` tasks run."""

from celery import Celery

from orbit.sdk.runner.current import ATTEMPT

TABLES = (
    """CREATE TABLE orders (id INT AUTO_INCREMENT PRIMARY KEY, name VARCHAR(16) UNIQUE, state VARCHAR(16),
    paid INT NOT NULL DEFAULT 0, bonuses INT NOT NULL DEFAULT 0)""",
    "CREATE TABLE halves (task_id VARCHAR(32) PRIMARY KEY, name VARCHAR(16), paid INT)",
)

app = Celery("orders", set_as_current=False)
app.conf.update(result_backend="cache+memory://", worker_concurrency=4, broker_transport="receiver.celery:Transport")
app.conf.task_ignore_result = True  # that backend would store the values of encrypted tasks in clear


@app.task(name="orders.create", exactly_once=True)
def create(name, tx=None):
    tx.execute("INSERT INTO orders (name, state) VALUES (:name, 'created')", {"name": name})
    return name


@app.task(name="orders.pay", exactly_once=True)
def pay(name, tx=None):
    tx.execute("UPDATE orders SET state = 'paid' WHERE name = :name AND state = 'created'", {"name": name})
    return name


@app.task(name="orders.ship", exactly_once=True)
def ship(name, tx=None):
    tx.execute("UPDATE orders SET state = 'shipped' WHERE name = :name AND state = 'paid'", {"name": name})


@app.task(name="orders.pay_half", exactly_once=True)
def pay_half(name, tx=None):
    """Whichever half completes the order sends its bonus."""
    tx.execute("UPDATE orders SET paid = paid + 50 WHERE name = :name", {"name": name})
    ((paid,),) = tx.fetch("SELECT paid FROM orders WHERE name = :name", {"name": name})
    half = {"task_id": ATTEMPT.get().context.task_id, "name": name, "paid": paid}
    tx.execute("INSERT INTO halves VALUES (:task_id, :name, :paid)", half)
    if paid == 100:
        bonus.delay(name)


@app.task(name="orders.bonus", exactly_once=True)
def bonus(name, tx=None):
    tx.execute("UPDATE orders SET bonuses = bonuses + 1 WHERE name = :name", {"name": name})


@app.task(name="orders.create_numbered", exactly_once=True)
def create_numbered(name, tx=None):
    tx.execute("INSERT INTO orders (name, state) VALUES (:name, 'created')", {"name": name})
    return tx.fetch("SELECT id FROM orders WHERE name = :name", {"name": name})[0][0]


@app.task(name="orders.pay_numbered", exactly_once=True)
def pay_numbered(number, cents, tx=None):
    tx.execute("UPDATE orders SET paid = :cents WHERE id = :number", {"number": number, "cents": cents})
