"""The interface through which `once` controls a transaction, whichever database library the application uses."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Protocol

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping
    from contextlib import AbstractContextManager


class Transaction(Protocol):
    """A transaction that can begin again after it has ended. The methods raise the errors of Django or SQLAlchemy."""

    wants_rollback: bool
    """Whether the function has asked to roll back the whole transaction."""
    advice_if_open: str
    advice_if_broken: str
    """What the error message tells the user to do if `is_open`, or `is_broken`, is true."""
    sleep_on_loop: Callable[[float], None] | None
    """A replacement for `time.sleep` that does not block the event loop. It is None unless the transaction is async."""

    @property
    def is_open(self) -> bool:
        """Whether the application has already opened a transaction itself, which `once` must not commit or end."""

    @property
    def has_required_hooks(self) -> bool:
        """After `prepare_commit`: whether `run_commit_hooks` has a callback whose failure the application minds."""

    @property
    def is_broken(self) -> bool:
        """Whether the function has caught an error after which the transaction must not commit."""

    @property
    def caught_error(self) -> BaseException | None:
        """That error, if it is known."""

    def errno_of(self, error: Exception) -> int | None:
        """Return the number of an error, 0 if it has none, or None if it is no error of the database."""

    def is_outage(self, error: Exception) -> bool:
        """Whether an error says that the server takes no writes now."""

    def is_part_of(self, outer: Transaction) -> bool:
        """For a `once` inside another `once`: whether this call would write in the transaction of the `outer` one."""

    def call_without_receipt(self, function: Callable[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        """Call a function in an ordinary transaction, or in a savepoint if one is open."""

    def begin(self) -> None:
        """Open the transaction."""

    def execute(self, sql: str, values: Mapping[str, Any]) -> int:
        """Execute one of our statements, and return how many rows it has found."""

    def fetch(self, sql: str, values: Mapping[str, Any]) -> list[Any]:
        """Return the rows of one of our queries."""

    def call(self, function: Callable[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        """Call a function in the open transaction."""

    def on_commit(self, hook: Callable[[], object]) -> None:
        """Give `run_commit_hooks` a further callback. Call this while the function runs."""

    def prepare_commit(self) -> None:
        """Insert into the outbox the tasks that the function has sent, if they were held back until the COMMIT."""

    def commit(self) -> None:
        """Send the COMMIT. After any error, the outcome is unknown."""

    def run_commit_hooks(self) -> None:
        """Run the application's callbacks that wait for a confirmed COMMIT."""

    def roll_back(self, *, reconnect: bool = False) -> None:
        """End the transaction if it is open. This raises no error of the database, which would hide the cause.

        With `reconnect`, the connection is also closed, so that the next transaction gets a new one.
        """

    def separate_connection(self) -> AbstractContextManager[Transaction]:
        """Provide another connection. It is closed afterwards, so its settings may be changed."""
