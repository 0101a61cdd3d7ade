"""Plain functions that read a wallet, write it back, and add a row to the ledger: as SQL, and with SQLAlchemy's ORM.

The receiver calls those that take a `transaction`, and the plain inbox calls the two others.
"""

import os

from sqlalchemy import BigInteger, Connection, String, text
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

from bench.harness.wallets import AMOUNT, RECORD, WALLETS, WALLETS_VARIABLE, LedgerRow
from orbit.protocol.events.event import Event
from receiver import SyncTransaction

wallets = WALLETS[os.environ[WALLETS_VARIABLE]]

READ = text("SELECT earned FROM wallets WHERE id = :wallet")
READ_FOR_UPDATE = text(f"{READ.text} FOR UPDATE")
EARN = text("UPDATE wallets SET earned = :earned, balance = balance + :amount WHERE id = :wallet")
ENTER = text(RECORD)


class Base(DeclarativeBase):
    """The tables of `bench.bank`."""


class Wallet(Base):
    """The application changes `balance` too, and only results change `earned`."""

    __tablename__ = "wallets"
    id: Mapped[int] = mapped_column(primary_key=True)
    balance: Mapped[int] = mapped_column(BigInteger)
    earned: Mapped[int] = mapped_column(BigInteger)


class Entry(Base):
    """One row for each result."""

    __tablename__ = "ledger"
    id: Mapped[int] = mapped_column(primary_key=True)
    task_id: Mapped[str] = mapped_column(String(32))
    wallet: Mapped[int]
    amount: Mapped[int]


def earn_with_sql(connection: Connection, entry: LedgerRow, *, for_update: bool = False) -> None:
    """Send three statements."""
    earned = connection.execute(READ_FOR_UPDATE if for_update else READ, entry).scalar_one()
    connection.execute(EARN, entry | {"earned": earned + AMOUNT})
    connection.execute(ENTER, entry)


def earn_with_orm(session: Session, entry: LedgerRow, *, for_update: bool = False) -> None:
    """Send one statement, and leave two to the flush."""
    wallet = session.get_one(Wallet, entry["wallet"], with_for_update=for_update)
    wallet.earned, wallet.balance = wallet.earned + AMOUNT, Wallet.balance + AMOUNT
    session.add(Entry(**entry))


def sql_alone(transaction: SyncTransaction, event: Event) -> None:
    """Send the statements of `earn_with_sql` as the manual shows it."""
    entry = wallets.entry(event.task_id)
    ((earned,),) = transaction.fetch(READ.text, entry)
    transaction.execute(EARN.text, entry | {"earned": earned + AMOUNT})
    transaction.execute(ENTER.text, entry)


def sql_named(transaction: SyncTransaction, event: Event) -> None:
    """Lock the wallet's name first."""
    transaction.lock(f"wallet-{wallets.of(event.task_id)}")
    sql_alone(transaction, event)


def orm_alone(transaction: SyncTransaction, event: Event) -> None:
    """Use the call's session."""
    earn_with_orm(transaction.session, wallets.entry(event.task_id))


def orm_named(transaction: SyncTransaction, event: Event) -> None:
    """Lock the wallet's name first."""
    transaction.lock(f"wallet-{wallets.of(event.task_id)}")
    orm_alone(transaction, event)
