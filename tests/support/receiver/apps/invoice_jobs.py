"""An App whose `exactly_once` tasks number an invoice in `notes`, and then book it by that number."""

from receiver import App

app = App()


@app.task("book", exactly_once=True)
def book(tx, number: int) -> None:
    tx.execute("UPDATE notes SET said = 'booked' WHERE number = :number", {"number": number})


@app.task("create", exactly_once=True)
def create(tx, name: str) -> None:
    tx.execute(book.statement(_insert(tx, name)))


@app.task("create_only", exactly_once=True)
def create_only(tx, name: str) -> int:
    return _insert(tx, name)


@create_only.on_success
def book_result(tx, event, number: int):
    tx.execute("UPDATE notes SET said = 'booked' WHERE number = :number", {"number": number})


def _insert(tx, name):
    ((number,),) = tx.fetch("SELECT COALESCE(MAX(number), 0) + 1 FROM notes")
    tx.execute("INSERT INTO notes VALUES (:number, :name, 'created')", {"number": number, "name": name})
    return number
