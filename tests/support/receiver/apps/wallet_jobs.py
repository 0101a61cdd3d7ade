"""An App that credits bookings, for restores. In a dump, one of its tables comes before Orbit's and one after."""

import os
from pathlib import Path

from receiver import App

TABLES = (
    "CREATE TABLE bookings (id INT PRIMARY KEY)",
    "CREATE TABLE wallet_credits (number INT AUTO_INCREMENT PRIMARY KEY, booking INT NOT NULL)",
)

app = App()


@app.task("credits.credit", exactly_once=True)
def credit(tx, booking: int):
    tx.execute("INSERT INTO wallet_credits (booking) VALUES (:booking)", {"booking": booking})


@app.task("credits.tick", idempotent=True, max_attempts=10)
def tick():
    """Leave a trace outside the database."""
    with Path(os.environ["TICKS"]).open("a") as ticks:
        ticks.write(".")
